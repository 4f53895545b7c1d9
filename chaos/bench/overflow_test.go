package bench_test

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/overflow"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// A fleet of 1.3 times what --memory-limit holds keeps most of its scores, and takes about the memory that it would without
// the limit. Dynamo's caches arrive as dumps, and vLLM's as events.
func TestFullIndexStaysUseful(t *testing.T) {
	testtier.Long.Require(t)
	for _, format := range overflow.Defaults.Formats {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			c := overflow.Defaults
			c.Binary, c.Dir, c.Rows, c.Formats = buildCommand(t), t.TempDir(), []string{"over"}, []string{format}
			// The node counts about 240 of the check's queries as uses. The fleet needs far more conversations than
			// that, or most old ones become more recent than the new ones.
			c.IndexLimit, c.Duration, c.Timeout = 48<<20, 12*time.Second, 2*time.Minute
			if err := overflow.Check(t.Context(), c, t.Output()); err != nil {
				t.Error(err)
			}
		})
	}
}
