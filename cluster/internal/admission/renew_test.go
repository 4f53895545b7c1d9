package admission

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestProgressRenewsWithinABound(t *testing.T) {
	const timeout = 10 * time.Second
	for _, advancing := range []time.Duration{0, time.Minute, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := WhileAdvancing(t.Context(), timeout, func(since time.Time) bool { return since.Sub(began) < advancing })
			defer cancel()
			<-ctx.Done()
			if got, want := time.Since(began), min(advancing, MaxRenewal)+timeout; got != want {
				t.Errorf("progress for %v: ended after %v, want %v", advancing, got, want)
			}
		})
	}
}
