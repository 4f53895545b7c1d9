package send

import (
	"context"
	"maps"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
)

func requireWaits(t *testing.T, f *Fanout, want map[string]time.Duration) {
	t.Helper()
	got := f.ResyncWaits()
	maps.DeleteFunc(got, func(_ string, d time.Duration) bool { return d == 0 })
	if !maps.Equal(got, want) {
		t.Errorf("got the waits %v, want %v", got, want)
	}
}

func TestGateCountsOverlappingWaitsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f Fanout
		var resyncs sync.WaitGroup
		for _, d := range []time.Duration{2 * time.Second, 3 * time.Second} {
			resyncs.Go(func() {
				_ = f.waits.wait(waitNetwork, func() error { time.Sleep(d); return nil })
			})
		}
		f.waits.hold(waitRetry, 7)
		time.Sleep(time.Second)
		requireWaits(t, &f, map[string]time.Duration{"network": time.Second, "retry": time.Second})
		f.waits.hold(waitRetry, 0)
		resyncs.Wait()
		time.Sleep(time.Hour)
		requireWaits(t, &f, map[string]time.Duration{"network": 3 * time.Second, "retry": time.Second})
	})
}

// Each throttle blocks a resync for a second, until its context ends.
func TestEachThrottleCountsUnderItsCause(t *testing.T) {
	for cause, block := range map[string]func(context.Context, *resync) error{
		"memory": func(ctx context.Context, rs *resync) error {
			pool := buffers.Pool{Free: func() int64 { return 0 }}
			_ = pool.Open(buffers.Resync).Grow(ctx, 2*buffers.Piece)
			rs.memory = pool.Open(buffers.Resync)
			return rs.awaitMemory(ctx, buffers.Piece)
		},
		"copy_rate": func(ctx context.Context, rs *resync) error {
			rs.f.pacer.rate = 1
			return rs.awaitPace(ctx, 100)
		},
		"network": func(ctx context.Context, rs *resync) error {
			rs.sess.resyncs.OnSend(0, 1, 2*admission.MinWindow)
			return rs.awaitWindow(ctx, admission.MinWindow)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newFixture(t, nil)
			p.fan.OnPeer(sessionTo("b", 1), true)
			b := p.fan.peers.get("b")
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := block(ctx, &resync{f: p.fan, s: &slot{}, target: b, sess: b.cur.Load()}); err == nil {
				t.Errorf("%s did not block", cause)
			}
			requireWaits(t, p.fan, map[string]time.Duration{cause: time.Second})
		})
	}
}
