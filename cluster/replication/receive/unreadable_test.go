package receive

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/link"
)

// evenSessions reports the sessions with an even number as current.
type evenSessions struct{ Links }

func (evenSessions) Current(s link.Session) bool { return s.Number%2 == 0 }

func TestUnreadableNowAgreesWithUnreadable(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	rarely := func(usual, n uint64) uint64 {
		if r.IntN(30) == 0 {
			return r.Uint64N(n)
		}
		return usual
	}
	for range 200 {
		o := &Owner{cfg: Config{Links: evenSessions{}}}
		o.carriers.Store(&[]*carrier{nil, {}, {session: link.Session{Number: 2}}, {session: link.Session{Number: 3}}})
		o.Suspend(rarely(0, 2) == 1)
		incarnations := map[indexer.Slot]uint64{500: 1} // unknown to the owner
		for s := range indexer.Slot(100) {
			sl := o.table.slot(0, s)
			incarnations[s] = 1
			sl.incarnation.Store(sl, rarely(1, 3))
			sl.epoch.Store(sl, 5+r.Uint64N(2))
			if r.IntN(4) == 0 {
				sl.fence.Store(&transfer.Fence{Incarnation: 1, Epoch: sl.epoch.Load(), Readable: 4})
			}
			for p := range indexer.PartitionID(4) {
				rec := o.table.ensureRecord(sl.group, p, s)
				rec.epoch.Store(sl, rarely(sl.epoch.Load(), 7))
				rec.state.Store(sl, makeState(rarely(open, 4), uint32(rarely(1+r.Uint64N(2), 5)), 0))
			}
		}
		index, group := 5+r.Uint64N(2), indexer.GroupID(rarely(0, 2))
		var wanted, unreadable indexer.SlotSet
		chunks := make([]*Incarnations, 8)
		for k := range chunks {
			chunks[k] = new(Incarnations)
		}
		for s, incarnation := range incarnations {
			wanted.Add(s)
			chunks[s/chunkSlots][s%chunkSlots] = incarnation
		}
		var partitions []indexer.PartitionID
		var want []indexer.Slot
		for p := range indexer.PartitionID(r.IntN(6)) {
			partitions = append(partitions, p)
			want = o.Unreadable(want, o.Mark(), index, group, p, maps.All(incarnations))
			o.UnreadableOf(&unreadable, math.MaxUint64, index, group, p, wanted, chunks)
		}
		got := slices.Collect(unreadable.All)
		slices.Sort(want)
		if want = slices.Compact(want); !slices.Equal(got, want) {
			t.Fatalf("partitions %v, index %d: got %v, want %v", partitions, index, got, want)
		}
	}
}
