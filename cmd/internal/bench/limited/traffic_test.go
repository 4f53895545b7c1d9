package limited

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestTimelineKeepsTheTracesOfWrongScores(t *testing.T) {
	var s Sample
	long := strings.Repeat("batch ", 100)
	for i := range maxTraces + 1 {
		s.add("n1", "7", &api.Scores{}, -1)
		s.trace(func() string { return fmt.Sprint(long, i) })
	}
	if got := strings.Count(s.String(), long); got != maxTraces {
		t.Errorf("%d traces, want %d:\n%s", got, maxTraces, s)
	}
}
