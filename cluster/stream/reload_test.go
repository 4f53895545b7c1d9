package stream

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

var reloaded = catalog.Registration{PoolURL: "http://master:9003"}

func (w *poolWorld) condition() catalog.Condition {
	w.mu.Lock()
	defer w.mu.Unlock()
	worker, _ := w.catalog.View().Worker("w1")
	return worker.Ranks[0].Condition
}

// holdLists makes the master's lists wait, after their creation, until the result is called.
func (w *poolWorld) holdLists() (release func()) {
	held := make(chan struct{})
	w.master.OnList = func() { <-held }
	return func() {
		close(held)
		w.wait(15 * time.Second)
	}
}

func TestPoolIsReloadedAfterALateStart(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("Llama-3-8B", 2)
		w.addEngine("w2", "meta-llama/Llama-3-8B", "held")
		w.master.Put(writer.Keys(tokens("held"))...)
		w.master.Put(writer.Keys(tokens("abcd"))...)
		release := w.holdLists()
		w.registerPool(reloaded)
		equal(t, "standing during the reload", w.condition(), catalog.Gap)
		equal(t, "state", w.source("w1").Ranks[0].State, CatchingUp)
		release()
		equal(t, "standing", w.condition(), catalog.Current)
		equal(t, "an engine's prompt", w.tier("held", indexer.Host), 4)
		equal(t, "unresolved", w.source("w1").Ranks[0].Unresolved, 4)
		w.wantPooled("queried", "abcd", 4)
		w.wantWarning("")
		equal(t, "lists", w.master.Lists(), 1)

		w.master.Lose(func() { w.master.Remove(writer.Blocks(tokens("abcd"))[3]...) })
		w.master.Put(writer.Keys(tokens("x"))...)
		w.wait(2 * time.Second)
		equal(t, "after a gap before the first batch", w.tier("abcd", indexer.Host), 3)
	})
}

func TestPoolIsRefreshedAfterAnEviction(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("m", 2)
		w.registerPool(reloaded)
		w.master.Put(writer.Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		w.master.Evict(writer.Blocks(tokens("abcd"))[2][1])
		w.wait(2 * checkEvery)
		equal(t, "after the eviction", w.tier("abcd", indexer.Host), 2)
		w.wait(time.Minute)
		equal(t, "lists", w.master.Lists(), 2)
		w.wantWarning("")
	})
}

// Blocks that no engine holds and no query repeats keep their scores, because the slot keeps its claims.
func TestPoolIsReloadedAfterLosses(t *testing.T) {
	writer := vllmWriter("m", 2)
	change := func(w *poolWorld) {
		w.master.Remove(writer.Blocks(tokens("gone"))[1][0])
		w.master.Put(writer.Keys(tokens("new"))...)
	}
	for name, fault := range map[string]func(w *poolWorld){
		"gap": func(w *poolWorld) {
			w.master.Lose(func() { change(w) })
			w.master.Put(writer.Keys(tokens("z"))...)
		},
		"the last batches": func(w *poolWorld) { w.master.Lose(func() { change(w) }) },
		"reconnection": func(w *poolWorld) {
			w.socket.disconnect()
			change(w)
			w.socket.connect()
		},
		"the master's failover": func(w *poolWorld) {
			w.socket.disconnect()
			change(w)
			w.master.FailOver()
			w.socket.connect()
			w.master.Put(writer.Keys(tokens("z"))...)
		},
		"a segment": func(w *poolWorld) {
			w.master.PutIn("second", writer.Blocks(tokens("gone"))[1][0])
			w.master.Put(writer.Keys(tokens("new"))...)
			w.wait(2 * checkEvery)
			w.master.Unmount("second") // its name stays, as after the restart of a client with a fixed port
		},
		"a silent client": func(w *poolWorld) {
			w.master.PutIn("second", writer.Blocks(tokens("gone"))[1][0])
			w.master.Put(writer.Keys(tokens("new"))...)
			w.wait(2 * checkEvery)
			w.master.Suspect("second", true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runPool(t, func(w *poolWorld) {
				w.registerPool(reloaded)
				for _, path := range []string{"kept", "gone", "racy"} {
					w.master.Put(writer.Keys(tokens(path))...)
					w.wantPooled("stored", path, 4)
				}
				release := w.holdLists()
				fault(w)
				w.wait(3 * checkEvery)
				equal(t, "standing during the reload", w.condition(), catalog.Gap)
				equal(t, "kept meanwhile", w.tier("kept", indexer.Host), 4)
				w.master.Remove(writer.Blocks(tokens("racy"))[2]...) // the list has these, and lacks the next
				w.master.Put(writer.Keys(tokens("late"))...)
				release()
				equal(t, "standing", w.condition(), catalog.Current)
				equal(t, "kept", w.tier("kept", indexer.Host), 4)
				equal(t, "gone", w.tier("gone", indexer.Host), 1)
				w.wantPooled("removed during the reload", "racy", 2)
				w.wantPooled("stored during the reload", "late", 4)
				w.wantPooled("missed", "new", 3)
				w.wait(time.Minute)
				lists := 2
				if name == "the last batches" { // the next batch shows the gap again
					lists++
				}
				equal(t, "lists", w.master.Lists(), lists)
				equal(t, "incarnations", w.renewals, 0)
				w.wantWarning("")
			})
		})
	}
}

// A full pool evicts all the time, so that puts only the pool in doubt.
func TestEvictionsAreNotMarked(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("m", 2)
		w.registerPool(reloaded)
		w.master.Put(writer.Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		release := w.holdLists()
		w.master.Evict(writer.Blocks(tokens("abcd"))[2][1])
		w.wait(2 * checkEvery)
		equal(t, "standing", w.condition(), catalog.Current)
		equal(t, "doubts before the list", w.doubts(), catalog.DoubtPoolEvictions)
		release()
		equal(t, "score", w.tier("abcd", indexer.Host), 2)
		equal(t, "doubts after it", w.doubts(), 0)
		w.wait(time.Minute)
		equal(t, "lists", w.master.Lists(), 2)
	})
}

// Nothing removes the evicted objects of a pool without an address, so they must not keep new ones out.
func TestFullPoolWithoutAnAddressTakesNewBlocks(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		const limit = 100 << 10
		w.m.usage.Store(&budget.Usage{Budget: poolShare * limit})
		w.hosts.Delete(masterHost)
		w.registerPool(catalog.Registration{})
		var keys []string
		for i := range 20_000 {
			keys = append(keys, fmt.Sprint(i))
		}
		w.master.Put(keys...)
		w.master.Put(vllmWriter("m", 1).Keys(tokens("a"))...)
		w.wantPooled("the newest", "a", 1)
		if got := w.source("w1").Ranks[0].Warnings; len(got) != 2 || !strings.Contains(got[0], "memory budget") {
			t.Errorf("warnings %q, want one about the memory and one about the address", got)
		}
		if r := w.rank("w1", 0); w.m.pools.Used() > limit || r.Unresolved+r.Counters.Uncredited != 20_000 {
			t.Errorf("%d bytes; %d blocks are kept and %d counted as lost", w.m.pools.Used(), r.Unresolved, r.Counters.Uncredited)
		}
	})
}

// Without the list, a loss clears the pool as if it had no address. Marks and warnings end.
func TestPoolWhoseMasterDoesNotAnswer(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		writer := vllmWriter("m", 1)
		w.registerPool(reloaded)
		w.master.Put(writer.Keys(tokens("abcd"))...)
		w.wantPooled("stored", "abcd", 4)
		w.master.Break(true)
		w.master.Lose(func() { w.master.Remove(writer.Blocks(tokens("abcd"))[3]...) })
		w.master.Put(writer.Keys(tokens("x"))...)
		w.wait(5 * time.Second)
		equal(t, "standing", w.condition(), catalog.Gap)
		w.wait(time.Minute)
		equal(t, "standing after the attempts", w.condition(), catalog.Current)
		w.wantPooled("cleared", "abcd", 0)
		w.wantWarning("status 503")
		w.master.Put(writer.Keys(tokens("yz"))...)
		w.wantPooled("live events", "yz", 2)
		w.master.Break(false)
		w.wait(maxReloadDelay + time.Second)
		w.wantPooled("reloaded", "abcd", 3)
		w.wantWarning("")
	})
}

func TestPoolStaysWithinItsMemory(t *testing.T) {
	runPool(t, func(w *poolWorld) {
		const limit = 64 << 10
		w.m.usage.Store(&budget.Usage{Budget: poolShare * limit})
		for i := range 20_000 {
			w.master.Lose(func() { w.master.Put(fmt.Sprint(i)) })
		}
		w.registerPool(reloaded)
		w.wantWarning("memory budget")
		r := w.rank("w1", 0)
		if used := w.m.pools.Used(); used > limit || r.Translator.HeapBytes < uint64(used) || r.Unresolved+r.Counters.Uncredited != 20_000 {
			t.Errorf("%d bytes, %d reported; %d blocks are kept and %d counted as lost", used, r.Translator.HeapBytes, r.Unresolved, r.Counters.Uncredited)
		}
		w.m.usage.Store(&budget.Usage{Budget: 1 << 30})
		w.wait(refreshEvery + 5*time.Second)
		w.wantWarning("")
		equal(t, "blocks", w.rank("w1", 0).Unresolved, 20_000)
		w.unregister("w1", nil)
		w.settle()
		equal(t, "bytes at the end", w.m.pools.Used(), 0)
	})
}

// The engine's own lookup is the oracle: an unmarked score never exceeds it, and equals it after a query.
func TestPoolUnderRandomFaults(t *testing.T) {
	for seed := range uint64(16) {
		runPool(t, func(w *poolWorld) {
			rnd := rand.New(rand.NewPCG(seed, 1))
			ours, theirs := vllmWriter("m", 2), vllmWriter("other", 2)
			ours.SGLang = seed%2 == 1
			theirs.SGLang = ours.SGLang
			path := func() (p string) {
				for range 1 + rnd.IntN(5) {
					p += string(rune('a' + rnd.IntN(2)))
				}
				return p
			}
			change := func() {
				writer := ours
				if rnd.IntN(3) == 0 {
					writer = theirs
				}
				if keys := writer.Keys(tokens(path())); rnd.IntN(2) == 0 {
					w.master.Remove(keys[rnd.IntN(len(keys))])
				} else {
					w.master.Put(keys...)
				}
			}
			w.master.OnList = func() { time.Sleep(700 * time.Millisecond) }
			w.master.Put(ours.Keys(tokens("a"))...)
			r := reloaded
			if seed >= 12 {
				r.PoolParts = uint32(len(ours.Keys(tokens("a"))))
			}
			w.registerPool(r)
			exact := 0
			for step := range 150 {
				switch rnd.IntN(25) {
				case 0:
					w.master.Lose(change)
				case 1:
					w.socket.disconnect()
					change()
					w.master.FailOver()
					w.socket.connect()
				}
				change()
				p := path()
				w.query(Prompt{Tokens: tokens(p)})
				// While a rank has no object, only the registration shows that it exists.
				lacksRank := r.PoolParts == 0 && w.doubts()&catalog.DoubtPoolAmbiguous != 0
				if w.condition() != catalog.Current || lacksRank {
					continue
				}
				exact++
				equal(t, fmt.Sprintf("seed %d step %d: score of %s", seed, step, p), w.tier(p, indexer.Host), ours.Lookup(w.master, tokens(p)))
			}
			if exact < 50 {
				t.Errorf("seed %d: only %d scores were unmarked", seed, exact)
			}
		})
	}
}
