package stream

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Without a replay endpoint, nothing can prove the engine run after a reconnection, not even consecutive
// sequences (rule T3).
func TestReconnectWithoutReplay(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 5)
		e.disconnect()
		w.settle()
		w.want(letters(5), 5)
		equal(t, "state", w.source("w1").Ranks[0].State, Pending)
		e.connect()
		w.want(letters(5), 0) // cleared before the next batch
		w.settle()
		e.publish(batch(store("", "xy"))) // sequence 5, as if nothing had happened
		w.want(letters(5), 0, "xy", 2)
		s := w.source("w1")
		equal(t, "restarts", s.Counters.Restarts, 1)
		equal(t, "losses", s.Counters.Losses, 0)
		equal(t, "incarnations", w.renewals, 1)
		equal(t, "state", s.Ranks[0].State, Active)
	})
}

// An engine restarts, and its new sequence is anywhere relative to the cursor (guarantee 6).
func TestRestart(t *testing.T) {
	for _, c := range []struct {
		name  string
		start uint64
		n     int // batches that the new run publishes before it is connected
	}{{"nothing yet", 0, 0}, {"below the cursor", 0, 2}, {"exactly at the cursor", 0, 5}, {"next to the cursor", 5, 1}, {"above the cursor", 0, 9}, {"clock", 1 << 60, 3}} {
		for _, replay := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/replay=%v", c.name, replay), func(t *testing.T) {
				run(t, nil, func(w *world) {
					e := w.engine("e1", replay)
					w.register("w1", e)
					grow(e, 0, 5)
					w.want("abcde", 5)
					e.disconnect()
					e.next, e.buffer = c.start, nil
					for i := range c.n {
						e.record(batch(store("xyzuvwrst"[:i], "xyzuvwrst"[i:i+1])))
					}
					e.connect()
					e.publish(batch(store("", "p")))
					w.settle()
					want := 0
					if replay {
						want = c.n
					}
					w.want("abcde", 0, "xyzuvwrst", want, "p", 1)
					s := w.source("w1")
					equal(t, "incarnations", w.renewals, 1)
					equal(t, "restarts", s.Counters.Restarts, 1)
					equal(t, "purged", len(w.purged), 1)
					equal(t, "slot", s.Ranks[0].Slot, 1)
					// The first slot ID is free again for the next incarnation.
					e.restart(0)
					e.publish(batch(store("", "q")))
					w.wait(3 * time.Second)
					w.want("p", 0, "q", 1)
					equal(t, "slot", w.source("w1").Ranks[0].Slot, 0)
				})
			})
		}
	}
}

// While the log cannot commit a new incarnation, the old blocks are already cleared. New batches are queued, and
// none is lost.
func TestNewIncarnationWaitsForTheLog(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 5)
		w.refuse = errNoLeader
		e.restart(0)
		e.publish(batch(store("", "xy")))
		w.wait(3 * time.Second)
		e.publish(batch(store("xy", "z")))
		w.want("abcde", 0, "xyz", 0)
		s := w.source("w1")
		equal(t, "state", s.Ranks[0].State, Buffering)
		equal(t, "waiting", s.Ranks[0].Waiting, 2)
		equal(t, "error", s.Ranks[0].LastError, "new incarnation: no leader")
		w.mu.Lock()
		w.refuse = nil
		w.mu.Unlock()
		w.wait(10 * time.Second)
		w.want("xyz", 3)
		equal(t, "state", w.source("w1").Ranks[0].State, Active)
	})
}

// A slot that waits for an incarnation drops its older batches on overflow. It is empty and may begin at any
// batch, but must never skip one after that.
func TestWaitingOverflows(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.BufferBatches = 3 }}, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 5)
		w.delay = 5 * time.Second
		e.restart(0)
		w.wait(time.Millisecond)
		e.publish(batch(store("", "abc")))
		e.publish(batch(store("", "xyz")))
		e.publish(batch(remove("xyz")))
		e.publish(batch(store("", "pq"))) // the fourth: three are dropped
		e.publish(batch(remove("abc")))
		w.wait(20 * time.Second)
		w.want("abc", 0, "xyz", 0, "pq", 2)
		equal(t, "dropped", w.source("w1").Ranks[0].Counters.DroppedWait, 3)
	})
}

// An engine that restarts constantly does not flood the log, and its old blocks never count.
func TestRestartStorm(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		for i := range 200 {
			e.restart(0)
			e.publish(batch(store("", fmt.Sprintf("%c%c", 'a'+i%20, 'b'+i%20))))
			if i > 0 {
				if got := w.score(fmt.Sprintf("%c", 'a'+(i-1)%20)); got != 0 {
					t.Fatalf("restart %d: score %d of the incarnation before", i, got)
				}
			}
			w.wait(100 * time.Millisecond)
		}
		if w.renewalRequests > 10 {
			t.Errorf("%d new incarnations asked for in 20 s", w.renewalRequests)
		}
		w.wait(time.Minute)
		w.want("tu", 2)
	})
}

// An engine restarts twice in quick succession and then stays idle. A probe detects the second restart. The
// stream skips its immediate replay, but must recover the batches later without a live batch to prompt it.
func TestQuickRestartsThenIdle(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.ProbeAfter = 200 * time.Millisecond }}, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		e.restart(0)
		e.publish(batch(store("", "p")))
		w.wait(100 * time.Millisecond)
		e.next, e.buffer = 0, nil
		e.record(batch(store("", "x"))) // lost in transit
		e.record(batch(store("x", "y")))
		w.wait(2 * time.Minute)
		w.want("abcde", 0, "p", 0, "xy", 2)
	})
}

// A new incarnation that this node did not propose, such as an operator's reset, clears the slot. The stream
// continues.
func TestExternalNewIncarnation(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 5)
		incarnation := w.incarnation("w1", 0)
		w.NewIncarnation("w1", 0, incarnation, 0, func(error) {})
		w.settle()
		w.want("abcde", 0)
		equal(t, "purged", len(w.purged), 1)
		e.publish(batch(store("", "xy")))
		w.want("xy", 2)
		equal(t, "gaps", w.source("w1").Counters.Gaps, 0)
	})
}

// Unregistering a worker clears its blocks, and frees its slot after the clear.
func TestUnregister(t *testing.T) {
	run(t, nil, func(w *world) {
		e, o := w.engine("e1", false), w.engine("e2", false)
		w.register("w1", e)
		w.register("w2", o)
		grow(e, 0, 3)
		grow(o, 0, 2)
		incarnation := w.incarnation("w1", 0)
		w.unregister("w1", nil)
		e.publish(batch(store("abc", "d")))
		w.settle()
		equal(t, "purged", len(w.purged), 1)
		equal(t, "purged slot", w.purged[0], catalog.Retired{Group: 1, Slot: 0, Incarnation: incarnation})
		equal(t, "held", w.index.Stats().Held[0], 2)
		equal(t, "w2", w.score("ab", "w2"), 2)
		equal(t, "sources", len(w.m.Status()), 1)
	})
}

// A source that is assigned to another node keeps its blocks, because that node continues them.
func TestReassignedSourceKeepsBlocks(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", false)
		w.register("w1", e)
		grow(e, 0, 3)
		w.mu.Lock()
		w.at++
		w.away = true
		w.follow()
		w.mu.Unlock()
		w.settle()
		equal(t, "purged", len(w.purged), 0)
		w.want("abc", 3)
		equal(t, "sources", len(w.m.Status()), 0)
	})
}

// A probe detects the engine's restart first. The following live batches have lower sequences than the old
// run's, which must not count as a second restart.
func TestRestartFoundByReplayCountsOnce(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		e.next, e.buffer = 0, nil
		e.record(batch(store("", "x")))
		e.record(batch(store("x", "y")))
		w.wait(20 * time.Second) // a probe
		w.want("abcde", 0, "xy", 2)
		e.publish(batch(store("xy", "z")))
		w.want("xyz", 3) // at once, without another new incarnation
		s := w.source("w1")
		equal(t, "restarts", s.Counters.Restarts, 1)
		equal(t, "incarnations", w.renewals, 1)
		e.restart(0) // a real second restart is still detected
		e.publish(batch(store("", "q")))
		w.wait(3 * time.Second)
		w.want("xyz", 0, "q", 1)
		equal(t, "incarnations", w.renewals, 2)
	})
}

// The engine restarts after a replay, without a disconnection. Once overtaken batches can no longer be in flight,
// a low sequence means a restart.
func TestRestartBehindAReplay(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.ProbeAfter = -1 }}, func(w *world) {
		e := w.engine("e1", true)
		e.next = 1000
		e.record(batch(store("", "abc")))
		w.register("w1", e)
		w.settle()
		w.want("abc", 3)
		e.next, e.buffer = 5, nil
		w.wait(20 * time.Second)
		e.publish(batch(store("", "xy")))
		w.settle()
		w.want("abc", 0, "xy", 2)
		equal(t, "incarnations", w.renewals, 1)
	})
}

// The batch that revealed a restart is dropped from a full backlog, but the restart is still handled.
func TestRestartIsRememberedAcrossOverflow(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.BufferBatches = 1 }}, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(store("", "abc")))
		e.publish(batch(store("abc", "d")))
		e.hang = true
		e.record(batch())
		e.publish(batch()) // 3: a gap, and the replay hangs
		e.next, e.buffer = 0, nil
		e.publish(batch(store("", "p"))) // 0, 1, 2: a new run
		e.publish(batch(store("", "q")))
		e.publish(batch(store("", "r"))) // 2, which follows the cursor
		w.wait(20 * time.Second)
		e.hang = false
		w.settle()
		w.want("abcd", 0, "r", 1)
		equal(t, "restarts", w.source("w1").Counters.Restarts, 1)
	})
}

// The batch that revealed a restart does not fit even into the emptied backlog, but the restart is still handled.
func TestRestartIsRememberedWhenItsBatchDoesNotFit(t *testing.T) {
	run(t, []option{func(c *Config, _ *Deps) { c.BufferBytes = 512 }}, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		e.publish(batch(store("", "abc")))
		e.publish(batch(store("abc", "d")))
		e.hang = true
		e.record(batch())
		e.publish(batch()) // 3: a gap, and the replay hangs
		e.next, e.buffer = 0, nil
		e.publish(batch(store("", strings.Repeat("p", 200)))) // 0, 1, 2: a new run
		e.record(batch(store("", "q")))
		e.publish(batch(store("", "r"))) // 2, which follows the cursor
		w.wait(20 * time.Second)
		e.hang = false
		w.settle()
		w.want("abcd", 0, "r", 1)
		equal(t, "restarts", w.source("w1").Counters.Restarts, 1)
	})
}

// A publisher drops what it sends before a new subscription has reached it.
func TestReconnectionRestartsTheProbes(t *testing.T) {
	run(t, nil, func(w *world) {
		e := w.engine("e1", true)
		w.register("w1", e)
		grow(e, 0, 5)
		w.wait(3 * time.Minute)
		e.disconnect()
		e.connect()
		w.wait(time.Second)
		e.record(batch(store("", "x")))
		w.wait(7 * time.Second)
		w.want("abcde", 5, "x", 1)
	})
}
