package stream

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

var (
	seedFlag  = flag.Uint64("seed", 0, "run the random faults with this seed only")
	seedsFlag = testtier.Long.SizeFlag("seeds", 12, 60, "how many seeds of random faults to run")
)

// cacheModel is an engine with a model of its cache, which is the test's ground truth.
type cacheModel struct {
	e    *mockEngine
	rnd  *rand.Rand
	held map[string]bool // by path
	ever map[string]bool // every path that was ever stored
}

func (c *cacheModel) pick(from map[string]bool) string {
	paths := make([]string, 0, len(from))
	for p := range from {
		paths = append(paths, p)
	}
	if len(paths) == 0 {
		return ""
	}
	slices.Sort(paths)
	return paths[c.rnd.IntN(len(paths))]
}

// step returns the engine's next batch.
func (c *cacheModel) step() []byte { return batch(c.events()...) }

// events applies a few random stores and removals to the model, and returns their events.
func (c *cacheModel) events() []encode.Event {
	var evs []encode.Event
	for range c.rnd.IntN(3) {
		switch {
		case c.rnd.IntN(3) > 0 || len(c.held) == 0:
			parent := ""
			if c.rnd.IntN(3) > 0 {
				parent = c.pick(c.held)
			}
			n := 1 + c.rnd.IntN(3)
			blocks := ""
			for range n {
				blocks += string(rune('a' + c.rnd.IntN(3)))
			}
			if len(parent)+n > 7 {
				continue
			}
			evs = append(evs, store(parent, blocks))
			for i := range blocks {
				c.held[parent+blocks[:i+1]] = true
				c.ever[parent+blocks[:i+1]] = true
			}
		case c.rnd.IntN(30) == 0:
			evs = append(evs, cleared())
			clear(c.held)
		default:
			p := c.pick(c.held)
			evs = append(evs, remove(p))
			delete(c.held, p)
		}
	}
	return evs
}

// score returns the true score: the length of the longest prefix whose blocks are all held.
func (c *cacheModel) score(path string) int {
	n := 0
	for n < len(path) && c.held[path[:n+1]] {
		n++
	}
	return n
}

// eachSeed runs f for every seed and every kind of replay endpoint. Every third seed uses a tiny backlog.
func eachSeed(t *testing.T, f func(w *world, seed uint64, kind string)) {
	seeds := make([]uint64, seedCount())
	for i := range seeds {
		seeds[i] = uint64(i) + 1
	}
	if *seedFlag != 0 {
		seeds = []uint64{*seedFlag}
	}
	for _, seed := range seeds {
		for _, kind := range []string{"replay", "short replay", "no replay"} {
			t.Run(fmt.Sprintf("%s/%d", kind, seed), func(t *testing.T) {
				run(t, []option{func(c *Config, _ *Deps) {
					if seed%3 == 0 {
						c.BufferBatches = 3
					}
				}}, func(w *world) { f(w, seed, kind) })
			})
		}
	}
}

// TestRandomFaults drives engines through lost batches, reconnections, restarts, and hanging or broken replays.
// After the faults end, an engine that can replay everything must be indexed exactly. Any other engine must
// never score more than it holds.
func TestRandomFaults(t *testing.T) {
	eachSeed(t, func(w *world, seed uint64, kind string) { randomFaults(w, nil, seed, kind) })
}

// TestRandomFailovers adds failovers to the faults of TestRandomFaults. Each adoption succeeds, fails or gets no
// response.
func TestRandomFailovers(t *testing.T) {
	inherited, kept := 0, 0
	for seed := range seedCount() {
		for _, kind := range []string{"replay", "short replay"} {
			t.Run(fmt.Sprintf("%s/%d", kind, seed), func(t *testing.T) {
				runWithOwners(t, nil, func(w *world, x *fakeOwners) {
					randomFaults(w, x, seed, kind)
					inherited += x.adopted
					kept += x.continued
				})
			})
		}
	}
	t.Logf("%d inheritances, %d incarnations went on", inherited, kept)
	if kept < inherited/4 {
		t.Errorf("of %d inheritances only %d were used", inherited, kept)
	}
}

// randomFailover reassigns the source while the engine keeps publishing.
func (x *fakeOwners) randomFailover(rnd *rand.Rand, c *cacheModel) {
	w := x.w
	before := w.incarnation("w1", 0)
	x.fail, x.silent = nil, rnd.IntN(12) == 0
	if rnd.IntN(8) == 0 {
		x.fail = errNoLeader
	}
	if rnd.IntN(5) > 0 {
		x.assign(false)
		for range rnd.IntN(6) {
			c.e.publish(c.step())
		}
		w.wait(time.Duration(rnd.IntN(3000)) * time.Millisecond)
		for range rnd.IntN(3) {
			c.e.publish(c.step())
		}
	}
	x.assign(true)
	w.wait(time.Duration(rnd.IntN(2000)) * time.Millisecond)
	if w.incarnation("w1", 0) == before {
		x.continued++
	}
}

func randomFaults(w *world, x *fakeOwners, seed uint64, kind string) {
	t := w.t
	rnd := rand.New(rand.NewPCG(seed, 1))
	e := w.engine("e1", kind != "no replay")
	if kind == "short replay" {
		e.size = 4
	}
	w.register("w1", e)
	c := &cacheModel{e: e, rnd: rnd, held: map[string]bool{}, ever: map[string]bool{}}
	garbage := false
	for round := range 4 {
		for range 60 {
			if x != nil && rnd.IntN(12) == 0 {
				x.randomFailover(rnd, c)
				continue
			}
			switch rnd.IntN(24) {
			case 0, 1:
				e.record(c.step()) // lost in transit
			case 2:
				e.disconnect()
			case 3:
				e.connect()
			case 4: // a restart with an empty cache, possibly without a disconnection
				clear(c.held)
				start := []uint64{0, 0, e.next, e.next + 1, 1 << 40}[rnd.IntN(5)]
				// A run that continues with the next sequence on the same connection would be undetectable. It
				// cannot occur in practice, because a restarted engine has a new connection.
				if e.replay != "" && start != e.next && rnd.IntN(2) == 0 {
					e.next, e.buffer = start, nil // no disconnection reveals the restart
					e.publish(c.step())           // only the sequence can
				} else {
					e.restart(start)
				}
			case 5:
				e.hang = !e.hang
			case 6:
				e.noMarker = !e.noMarker
			case 7:
				e.stopAfter = rnd.IntN(4)
			case 8:
				e.threeFrames = !e.threeFrames
			case 9:
				if rnd.IntN(4) == 0 {
					garbage = true
					e.publish([]byte{0xc1, byte(rnd.IntN(256))})
				}
			case 10:
				w.wait(time.Duration(rnd.IntN(8000)) * time.Millisecond)
			case 11:
				if len(e.buffer) > 0 { // a duplicate message
					b := e.buffer[len(e.buffer)-1]
					e.send(b.seq, b.payload)
				}
			default:
				e.publish(c.step())
			}
		}
		// The faults are over.
		e.hang, e.stopAfter, e.noMarker = false, 0, false
		if e.down {
			e.connect()
		}
		w.wait(5 * time.Second)
		e.publish(batch())
		w.wait(3 * time.Minute)
		// A tiny backlog drops batches that wait for a slot, so scores may be too low but never too high.
		// A failover may lose orphans, and blocks below a removed block.
		exact := kind == "replay" && !garbage && seed%3 != 0 && x == nil
		for p := range c.ever {
			got, want := w.score(p), c.score(p)
			if got > want || exact && got < want {
				t.Errorf("seed %d, %s, round %d: score of %q is %d, the engine holds %d", seed, kind, round, p, got, want)
			}
		}
		// New stores count again.
		e.publish(batch(store("", "xyz")))
		w.settle()
		if got := w.score("xyz"); got != 3 {
			t.Errorf("seed %d, %s, round %d: a new chain has score %d, want 3", seed, kind, round, got)
		}
		e.publish(batch(remove("xyz", "xy", "x")))
		w.settle()
		if st := w.rank("w1", 0).State; st != Active && st != Buffering {
			t.Errorf("seed %d, %s, round %d: state %v", seed, kind, round, st)
		}
		if t.Failed() {
			t.Fatalf("%+v", w.source("w1"))
		}
	}
}

func seedCount() uint64 {
	return uint64(seedsFlag())
}
