package stream

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// TestRandomRanks injects the faults of TestRandomFaults into three ranks on one socket. Rank 2 is discovered, and
// rank 1 is repeatedly unregistered and registered.
func TestRandomRanks(t *testing.T) { eachSeed(t, ranksRandom) }

func ranksRandom(w *world, seed uint64, kind string) {
	t := w.t
	rnd := rand.New(rand.NewPCG(seed, 9))
	e := w.engine("e1", kind != "no replay")
	if kind == "short replay" {
		e.size = 4
	}
	w.register("w1", e, 0, 1)
	var cs []*cacheModel
	for range 3 {
		cs = append(cs, &cacheModel{e: e, rnd: rnd, held: map[string]bool{}, ever: map[string]bool{}})
	}
	gone := map[int]bool{} // ranks that were unregistered at some time, and so may lack older blocks
	away := map[int]bool{} // ranks that are currently unregistered
	garbage := false
	log := []string{}
	logf := func(f string, a ...any) { log = append(log, fmt.Sprintf(f, a...)) }
	step := func() []byte {
		r := rnd.IntN(3)
		return rankBatch(int64(r), cs[r].events()...)
	}
	for round := range 4 {
		for range 80 {
			switch rnd.IntN(26) {
			case 0, 1:
				logf("lost %d", e.next)
				e.record(step())
			case 2:
				logf("down")
				e.disconnect()
			case 3:
				logf("up")
				e.connect()
			case 4:
				for _, c := range cs {
					clear(c.held)
				}
				start := []uint64{0, 0, e.next, e.next + 1, 1 << 40}[rnd.IntN(5)]
				logf("restart %d", start)
				e.restart(start)
			case 5:
				e.hang = !e.hang
				logf("hang %v", e.hang)
			case 6:
				e.noMarker = !e.noMarker
			case 7:
				e.stopAfter = rnd.IntN(4)
				logf("stopAfter %v", e.stopAfter)
			case 9:
				if rnd.IntN(4) == 0 {
					garbage = true
					logf("garbage")
					e.publish([]byte{0xc1, byte(rnd.IntN(256))})
				}
			case 10, 11:
				d := time.Duration(rnd.IntN(8000)) * time.Millisecond
				logf("wait %v", d)
				w.wait(d)
			case 12:
				w.mu.Lock()
				w.delay = time.Duration(rnd.IntN(3000)) * time.Millisecond
				w.mu.Unlock()
				logf("log takes %v", w.delay)
			case 13:
				r := 1
				if away[r] {
					logf("register %d", r)
					w.register("w1", e, uint32(r))
				} else {
					logf("unregister %d", r)
					x := uint32(r)
					w.unregister("w1", &x)
				}
				away[r], gone[r] = !away[r], true
			default:
				logf("publish %d", e.next)
				e.publish(step())
			}
		}
		e.hang, e.stopAfter, e.noMarker = false, 0, false
		if e.down {
			e.connect()
		}
		if away[1] {
			w.register("w1", e, 1)
			away[1] = false
		}
		w.wait(5 * time.Second)
		e.publish(batch())
		w.wait(3 * time.Minute)
		exact := kind == "replay" && !garbage && seed%3 != 0
		for r, c := range cs {
			for p := range c.ever {
				got, want := w.score(p, r), c.score(p)
				if got > want || exact && !gone[r] && got < want {
					t.Errorf("seed %d, %s, round %d: score of %q at rank %d is %d, the engine holds %d", seed, kind, round, p, r, got, want)
				}
			}
			e.publish(rankBatch(int64(r), store("", "xyz")))
			w.wait(10 * time.Second)
			if got := w.score("xyz", r); got != 3 {
				t.Errorf("seed %d, %s, round %d: a new chain of rank %d has score %d, want 3", seed, kind, round, r, got)
			}
			e.publish(rankBatch(int64(r), remove("xyz", "xy", "x")))
			w.settle()
			if t.Failed() {
				n := len(log)
				t.Fatalf("%v\n%+v", log[max(0, n-80):], w.source("w1"))
			}
		}
	}
}
