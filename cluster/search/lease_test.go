package search

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// After a long pause the lease does not hold, even with a recent proof, because queued engine events have
// not been read yet.
func TestLeaseAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tserve = 5 * time.Second
		s := &Search{lease: newLease(tserve), log: slog.New(slog.DiscardHandler)}
		s.deps.ReadIndex = func(context.Context) (uint64, error) { return 1, nil }
		s.deps.WaitApplied = func(context.Context, uint64) error { return nil }
		s.deps.View = func() *state.View { return &state.View{Index: 1} }
		run := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			s.keepLease(ctx)
		}
		held := func(want bool, when string) {
			t.Helper()
			if got := s.lease.held(1); got != want {
				t.Errorf("%s: the lease holds: %v", when, got)
			}
		}
		held(false, "before the first turn")
		run(time.Minute)
		held(true, "after a minute")
		time.Sleep(tserve * 2 / 5) // simulate a pause: keepLease is not running
		held(true, "after a short pause")
		time.Sleep(tserve * 2 / 5)
		held(false, "after a long pause, the latest proof being young enough")
	})
}

// Renewals are aligned to multiples of tserve/4, except that the one after a pause waits for ingest.
func TestLeaseWaitsForIngest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const tserve = 5 * time.Second
		s := &Search{lease: newLease(tserve), log: slog.New(slog.DiscardHandler)}
		var late []time.Duration // each renewal's delay after the aligned time
		s.deps.ReadIndex = func(context.Context) (uint64, error) {
			late = append(late, time.Duration(time.Now().UnixNano())%(tserve/4))
			if len(late) == 3 {
				time.Sleep(tserve) // simulate a pause
			}
			return 1, nil
		}
		s.deps.WaitApplied = func(context.Context, uint64) error { return nil }
		s.deps.View = func() *state.View { return &state.View{Index: 1} }
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s.keepLease(ctx)
		for i, d := range late[1:] {
			if want := i+1 == 3; d >= tserve/pauseGraceDivisor != want {
				t.Errorf("request %d comes %v after the common moment", i+1, d)
			}
		}
	})
}
