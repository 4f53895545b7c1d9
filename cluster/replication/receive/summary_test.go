package receive

import (
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// summarized is an owner whose slots all have an open replica in partition 0, in incarnation 1 and epoch 5.
type summarized struct {
	*Owner
	links        lapsingLinks
	slots        indexer.SlotSet
	incarnations []*Incarnations
}

// lapsingLinks has one session that is not current. A real one lapses by the clock alone, without a call to the owner.
type lapsingLinks struct {
	Links
	lapsed uint64
}

func (l *lapsingLinks) Current(s link.Session) bool { return s.Number != l.lapsed }

const summarizedCarriers = 70

func newSummarized(slots int) *summarized {
	x := new(summarized)
	x.Owner = &Owner{cfg: Config{Links: &x.links}}
	carriers := []*carrier{nil, {}}
	for len(carriers) < summarizedCarriers {
		carriers = append(carriers, &carrier{session: link.Session{Number: uint64(len(carriers))}})
	}
	x.carriers.Store(&carriers)
	for s := range indexer.Slot(slots) {
		if s%chunkSlots == 0 {
			x.incarnations = append(x.incarnations, new(Incarnations))
		}
		x.incarnations[s/chunkSlots][s%chunkSlots] = 1
		x.slots.Add(s)
		x.reopen(s, 1+uint32(s%3))
	}
	return x
}

func (x *summarized) reopen(s indexer.Slot, carrier uint32) {
	sl := x.table.slot(0, s)
	sl.update(func(transfer.Gate) transfer.Gate { return transfer.Gate{Incarnation: 1, Epoch: 5} })
	x.openRecord(sl, x.table.ensureRecord(sl.group, 0, s), carrier, 5)
}

func (x *summarized) unreadable(since, index uint64, wanted indexer.SlotSet) (out indexer.SlotSet) {
	x.UnreadableOf(&out, since, index, 0, 0, wanted, x.incarnations)
	return out
}

// change does one of the things that decide whether a replica is readable.
func (x *summarized) change(rng *rand.Rand, s indexer.Slot) {
	sl, r := x.table.find(0, 0, s)
	c := x.carrier(2 + rng.Uint32N(2))
	switch rng.IntN(14) {
	case 0:
		r.close(sl, carrierOf(r.load()), rng.IntN(2) == 0)
	case 1:
		sl.update(func(transfer.Gate) transfer.Gate { return transfer.Gate{Incarnation: 2, Epoch: 5} })
	case 2:
		fence := transfer.Fence{Incarnation: 1, Epoch: 6, Readable: 5 * rng.Uint64N(2)}
		sl.update(func(g transfer.Gate) transfer.Gate { return g.Fenced(fence) })
	case 3:
		r.epoch.Store(sl, 5+rng.Uint64N(2))
	case 4:
		next := *x.incarnations[s/chunkSlots]
		next[s%chunkSlots] = 1 + rng.Uint64N(2)
		x.incarnations[s/chunkSlots] = &next
	case 5:
		c.silences.Add(1)
	case 6, 7:
		x.resume(c, c.silences.Load())
	case 8:
		x.Suspend(rng.IntN(8) == 0)
	case 9:
		x.reopen(s, rng.Uint32N(summarizedCarriers+2))
	case 10:
		x.reopen(s, 1)
	case 11:
		x.links.lapsed = rng.Uint64N(4)
	case 12:
		c.superseded.Store(rng.IntN(4) == 0)
	}
}

func TestSummariesAgreeWithUnreadable(t *testing.T) {
	const slots = 150
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 4))
		x := newSummarized(slots)
		for step := range 40 {
			since := x.Mark()
			x.change(rng, indexer.Slot(rng.IntN(slots)))
			if rng.IntN(2) == 0 {
				since = x.Mark()
			}
			var wanted indexer.SlotSet
			incarnations := map[indexer.Slot]uint64{}
			for s := range x.slots.All {
				if rng.IntN(8) > 0 {
					wanted.Add(s)
					incarnations[s] = x.incarnations[s/chunkSlots][s%chunkSlots]
				}
			}
			index := 4 + min(rng.Uint64N(8), 2)
			want := x.Unreadable(nil, since, index, 0, 0, maps.All(incarnations))
			slices.Sort(want)
			if got := slices.Collect(x.unreadable(since, index, wanted).All); !slices.Equal(got, want) {
				t.Fatalf("seed %d, step %d: %v, want %v", seed, step, got, want)
			}
		}
	}
}

func TestLapsedLinkNeedsNoWrite(t *testing.T) {
	const slots = 150
	x := newSummarized(slots)
	for _, step := range []struct {
		lapsed     uint64
		unreadable int
	}{{0, 0}, {2, slots / 3}, {0, 0}} {
		x.links.lapsed = step.lapsed
		if n := x.unreadable(x.Mark(), 5, x.slots).Len(); n != step.unreadable {
			t.Errorf("session %d has lapsed: %d replicas are unreadable, want %d", step.lapsed, n, step.unreadable)
		}
	}
}

// The test changes records without counting that, so only a query that reads a record notices.
func TestQueriesReadOnlyTheRecordsOfChangedChunks(t *testing.T) {
	const slots, changed = 1000, 70
	x := newSummarized(slots)
	x.unreadable(x.Mark(), 5, x.slots)
	for s := range x.slots.All {
		_, r := x.table.find(0, 0, s)
		r.state.word.Store(closed)
	}
	if n := x.unreadable(x.Mark(), 5, x.slots).Len(); n != 0 {
		t.Errorf("%d records were read without a change", n)
	}
	x.reopen(changed, localCarrier)
	if n := x.unreadable(x.Mark(), 5, x.slots).Len(); n != chunkSlots-1 {
		t.Errorf("%d other records were read after one change, want those of its chunk", n)
	}
}

// A writer may stall between any two steps of a change, while others already act on the new value.
func TestChangeInProgressLeavesNoSummary(t *testing.T) {
	x := newSummarized(1)
	sl, r := x.table.find(0, 0, 0)
	sl.changes.begun.Add(1)
	if !x.unreadable(x.Mark(), 5, x.slots).Empty() {
		t.Error("unreadable before it has closed")
	}
	r.state.word.Store(closed)
	if x.unreadable(x.Mark(), 5, x.slots).Empty() {
		t.Error("readable after it has closed")
	}
}

// Other queries keep publishing summaries, some of which are outdated by then.
func TestClosedReplicaIsUnreadableAtOnce(t *testing.T) {
	const slots = 100
	x := newSummarized(slots)
	var stop atomic.Bool
	var queries sync.WaitGroup
	defer queries.Wait()
	defer stop.Store(true)
	for range 2 {
		queries.Go(func() {
			for !stop.Load() {
				x.unreadable(x.Mark(), 5, x.slots)
			}
		})
	}
	for i := range 20_000 {
		s := indexer.Slot(i % slots)
		sl, r := x.table.find(0, 0, s)
		r.close(sl, carrierOf(r.load()), false)
		if got := slices.Collect(x.unreadable(x.Mark(), 5, x.slots).All); !slices.Equal(got, []indexer.Slot{s}) {
			t.Fatalf("%v are unreadable, want %d", got, s)
		}
		x.reopen(s, localCarrier)
	}
}
