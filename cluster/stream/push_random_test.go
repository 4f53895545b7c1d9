package stream

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// TestRandomPushes injects the faults of TestRandomFaults into two workers that push to one socket.
func TestRandomPushes(t *testing.T) {
	eachSeed(t, func(w *world, seed uint64, kind string) { pushRandom(w, seed, kind, false) })
}

// TestRandomPushedRanks injects them into two ranks of one worker that share a topic, and adds pauses and port
// checks.
func TestRandomPushedRanks(t *testing.T) {
	eachSeed(t, func(w *world, seed uint64, kind string) { pushRandom(w, seed, kind, true) })
}

// pushedRank is a pushing engine with a model of its cache.
type pushedRank struct {
	*cacheModel
	worker string
	rank   uint32
	row    any // the holder argument of world.score
	batch  func(...encode.Event) []byte
}

func pushRandom(w *world, seed uint64, kind string, ranks bool) {
	t := w.t
	rnd := rand.New(rand.NewPCG(seed, 7))
	var cs []pushedRank
	for i := range 2 {
		name := fmt.Sprintf("w%d", i+1)
		c, topic := pushedRank{worker: name, row: name, batch: batch}, name
		if ranks {
			c, topic = pushedRank{worker: "w1", rank: uint32(i), row: i}, "t"
			c.batch = func(evs ...encode.Event) []byte { return rankBatch(int64(i), evs...) }
		}
		e := w.pusher(topic)
		c.cacheModel = &cacheModel{e: e, rnd: rnd, held: map[string]bool{}, ever: map[string]bool{}}
		r := catalog.Registration{Worker: c.worker, Rank: c.rank, Endpoint: pushed, Topic: topic}
		if kind != "no replay" {
			e.replay = "tcp://" + name + ":5558"
			w.net.replays[e.replay] = e
			r.ReplayEndpoint = e.replay
		}
		if kind == "short replay" {
			e.size = 4
		}
		w.registerAs(r)
		e.connect()
		cs = append(cs, c)
	}
	resume := func() {
		if !ranks || w.m.Resume(t.Context(), "w1", 0) != nil {
			return
		}
		for _, c := range cs { // running engines reconnect
			if !c.e.down {
				c.e.connect()
			}
		}
	}
	garbage := false
	log := []string{}
	logf := func(f string, a ...any) { log = append(log, fmt.Sprintf(f, a...)) }
	for round := range 4 {
		for range 80 {
			i := rnd.IntN(2)
			c := cs[i]
			e := c.e
			fault := rnd.IntN(24)
			if !ranks && fault > 10 {
				fault = 23
			}
			switch fault {
			case 0, 1:
				logf("%d lost %d", i, e.next)
				e.record(c.batch(c.events()...))
			case 2:
				logf("%d down", i)
				if !e.down {
					e.disconnect()
				}
			case 3:
				logf("%d up", i)
				if e.down {
					e.connect()
				}
			case 4:
				clear(c.held)
				start := []uint64{0, 0, e.next, e.next + 1, 1 << 40}[rnd.IntN(5)]
				logf("%d restart %d", i, start)
				e.restart(start)
			case 5:
				e.hang = !e.hang
				logf("%d hang %v", i, e.hang)
			case 6:
				e.noMarker = !e.noMarker
			case 7:
				e.stopAfter = rnd.IntN(4)
				logf("%d stopAfter %v", i, e.stopAfter)
			case 8:
				e.threeFrames = !e.threeFrames
			case 9:
				if rnd.IntN(4) == 0 {
					garbage = true
					logf("%d garbage", i)
					e.publish([]byte{0xc1, byte(rnd.IntN(256))})
				}
			case 10:
				d := time.Duration(rnd.IntN(8000)) * time.Millisecond
				logf("wait %v", d)
				w.wait(d)
			case 11:
				logf("port check")
				if b := e.subscription(); b != nil {
					b.do(b.h.OnDisconnect)
				}
			case 12:
				logf("pause")
				w.m.Pause(t.Context(), "w1", 0)
			case 13, 14:
				logf("resume")
				resume()
			default:
				logf("%d publish %d", i, e.next)
				e.publish(c.batch(c.events()...))
			}
		}
		for _, c := range cs {
			e := c.e
			e.hang, e.stopAfter, e.noMarker = false, 0, false
			if e.down {
				e.connect()
			}
		}
		resume()
		w.wait(5 * time.Second)
		for _, c := range cs {
			c.e.publish(c.batch())
		}
		w.wait(3 * time.Minute)
		exact := kind == "replay" && !garbage && seed%3 != 0
		for _, c := range cs {
			for p := range c.ever {
				got, want := w.score(p, c.row), c.score(p)
				if got > want || exact && got < want {
					t.Errorf("seed %d, %s, round %d: score of %q at %v is %d, the engine holds %d", seed, kind, round, p, c.row, got, want)
				}
			}
			c.e.publish(c.batch(store("", "xyz")))
			w.settle()
			if got := w.score("xyz", c.row); got != 3 {
				t.Errorf("seed %d, %s, round %d: a new chain has score %d, want 3", seed, kind, round, got)
			}
			c.e.publish(c.batch(remove("xyz", "xy", "x")))
			w.settle()
			if st := w.rank(c.worker, c.rank).State; st != Active && st != Buffering {
				t.Errorf("seed %d, %s, round %d: state %v", seed, kind, round, st)
			}
			if t.Failed() {
				n := len(log)
				t.Fatalf("%v\n%+v", log[max(0, n-80):], w.source(c.worker))
			}
		}
	}
}
