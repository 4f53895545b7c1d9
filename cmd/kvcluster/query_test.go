package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

// For a partial response, the output lists the first missing parts with their reasons and counts the others.
func TestPartialNamesWhatIsMissing(t *testing.T) {
	lacks := func(n int, more ...string) (out []string) {
		for i := range n {
			out = append(out, fmt.Sprintf("instance %d rank 0: taken over", i))
		}
		return append(out, more...)
	}
	for _, c := range []struct {
		missing []string
		named   int
		last    string
	}{
		{lacks(1), 1, "instance 0 rank 0: taken over"},
		{lacks(5), 5, "instance 4 rank 0: taken over"},
		{lacks(7), 5, "and 2 more"},
		{lacks(16, "and 9 more"), 5, "and 20 more"},
	} {
		var b strings.Builder
		if err := printScores(&b, api.Scores{Partial: true, Missing: c.missing}, 16); err != nil {
			t.Fatal(err)
		}
		lines := strings.Split(strings.TrimSpace(b.String()), "\n")
		if !strings.HasPrefix(lines[0], "PARTIAL") || strings.Count(b.String(), ": taken over") != c.named || strings.TrimSpace(lines[len(lines)-2]) != c.last {
			t.Errorf("%d missing, want %d named and %q at the end:\n%s", len(c.missing), c.named, c.last, &b)
		}
	}
}
