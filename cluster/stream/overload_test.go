package stream

import (
	"fmt"
	"syscall"
	"testing"
	"time"
)

// In each case a worker reconnects, and this node is too slow for the replay that must prove
// the engine run. The worker keeps its blocks.
func TestLocalDelaysCostNoBlocks(t *testing.T) {
	for name, delay := range map[string]func(w *world, e *mockEngine){
		"no descriptors": func(w *world, e *mockEngine) {
			e.openErr = fmt.Errorf("replay: %w", syscall.EMFILE)
			e.connect()
			w.wait(time.Minute)
		},
		"unread replies": func(w *world, e *mockEngine) {
			e.hang, e.unread = true, true
			e.connect()
			w.wait(30 * time.Second)
		},
		"stalled loop": func(w *world, e *mockEngine) {
			e.hang = true
			e.connect()
			for range 5 {
				w.m.loops[0].tl.Post(func() { time.Sleep(5 * time.Second) })
				w.wait(5*time.Second + 10*time.Millisecond)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, nil, func(w *world) {
				e := w.engine("e", true)
				w.register("w1", e)
				grow(e, 0, 3)
				w.settle()
				incarnation := w.incarnation("w1", 0)
				e.disconnect()
				e.record(batch(store("abc", "d")))
				delay(w, e)
				e.openErr, e.hang, e.unread = nil, false, false
				w.wait(5 * time.Second)
				equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
				w.want("abcd", 4)
			})
		})
	}
}

func TestProbesArePaced(t *testing.T) {
	const engines = 3 * probesPerTick
	// All probes fall due within one tick.
	run(t, []option{func(c *Config, _ *Deps) { c.ProbeAfter, c.Tick = time.Millisecond, time.Second }}, func(w *world) {
		probes, probed := map[time.Time]int{}, map[int]bool{}
		for i := range engines {
			e := w.engine(fmt.Sprint("e", i), true)
			e.record(batch(store("", "a")))
			w.register(fmt.Sprint("w", i), e)
			e.onRequest = func(uint64) { probes[time.Now()]++; probed[i] = true }
		}
		w.wait(2 * time.Minute)
		for at, n := range probes {
			if n > probesPerTick {
				t.Errorf("%d probes at %v, want at most %d", n, at, probesPerTick)
			}
		}
		equal(t, "engines probed", len(probed), engines)
	})
}

// Replay endpoints that all respond after more than the timeout share a congested path.
func TestCongestionCostsNoBlocks(t *testing.T) {
	run(t, nil, func(w *world) {
		var all []*mockEngine
		for i := range 20 {
			e := w.engine(fmt.Sprint("e", i), true)
			w.register(fmt.Sprint("w", i), e)
			grow(e, 0, 3)
			all = append(all, e)
		}
		w.settle()
		for i, e := range all {
			e.disconnect()
			e.latency, e.requests = time.Duration(i+1)*time.Second, nil
			e.connect()
		}
		w.wait(21 * time.Second)
		equal(t, "new incarnations", w.renewals, 0)
		equal(t, "requests to the slowest engine", len(all[19].requests), 1)
	})
}

func TestIdleWorkerIsRefilledAfterItsReplayWasSilent(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e", true)
		w.register("w1", e)
		grow(e, 0, 3)
		e.disconnect()
		e.hang = true
		e.connect()
		w.wait(30 * time.Second)
		w.want("abc", 0)
		e.hang = false
		w.wait(time.Minute)
		w.want("abc", 3)
	})
}

// The new ingest node stalls before it has connected. It must not conclude that the engine is gone.
func TestStallDuringFailoverCostsNoBlocks(t *testing.T) {
	runWithOwners(t, nil, func(w *world, x *fakeOwners) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 3)
		w.wait(3 * time.Second) // until the owners have the cursor
		incarnation := w.incarnation("w1", 0)
		x.move(e.disconnect)
		w.m.loops[0].tl.Post(func() { time.Sleep(15 * time.Second) })
		w.wait(16 * time.Second)
		e.connect()
		w.wait(time.Second)
		equal(t, "incarnation", w.incarnation("w1", 0), incarnation)
		w.want("abc", 3)
	})
}
