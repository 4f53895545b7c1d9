package link

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// loseNext drops the next n requests and responses from one node to another.
func (f *fleet) loseNext(from, to string, n int64) {
	var seen atomic.Int64
	f.net.SetMeshFault(from, to, func(m []byte) []time.Duration {
		if k := kind(m[3]); (k == kindRequest || k == kindResponse) && !isRouting(m[headerSize:]) && seen.Add(1) <= n {
			return nil
		}
		return []time.Duration{0}
	})
}

// A lost message ends a Call at the next check, and never runs its handler again. A slow handler is awaited.
func TestLostCall(t *testing.T) {
	const timeout = 10 * time.Second
	for name, c := range map[string]struct {
		fault      func(*fleet)
		work, took time.Duration
		want       error
		runs       int64
	}{
		"request":           {func(f *fleet) { f.loseNext("a", "b", 1) }, 0, lossCheckEvery, ErrLost, 0},
		"response":          {func(f *fleet) { f.loseNext("b", "a", 1) }, 0, lossCheckEvery, ErrLost, 1},
		"request and check": {func(f *fleet) { f.loseNext("a", "b", 2) }, 0, 2 * lossCheckEvery, ErrLost, 0},
		"slow handler":      {func(*fleet) {}, 3200 * time.Millisecond, 3200 * time.Millisecond, nil, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := callFleet(t)
				defer f.stopAll()
				a := f.nodes[0]
				var runs atomic.Int64
				f.nodes[1].Handle("work", func(context.Context, string, []byte) ([]byte, error) {
					runs.Add(1)
					time.Sleep(c.work)
					return nil, nil
				})
				c.fault(f)
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				start := time.Now()
				_, err := a.Call(ctx, "b", "work", nil)
				if took := time.Since(start); !errors.Is(err, c.want) || took != c.took || runs.Load() != c.runs {
					t.Errorf("%v after %v and %d runs, want %v after %v and %d", err, took, runs.Load(), c.want, c.took, c.runs)
				}
				a.calls.mu.Lock()
				defer a.calls.mu.Unlock()
				if n := len(a.calls.mu.pending); n > 0 {
					t.Errorf("%d RPCs are still pending", n)
				}
			})
		})
	}
}
