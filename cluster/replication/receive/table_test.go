package receive

import (
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
)

// A group's records are freed when it has no incarnation left. A concurrent drop never loses the records of
// a live incarnation.
func TestRecordsAreFreedWithTheirGroup(t *testing.T) {
	var tab table
	const incarnations = 20_000
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
				if g := at(&tab.groups, 7); g != nil {
					tab.drop(g)
				}
			}
		}
	})
	sl := tab.slot(7, 3)
	g := sl.group
	begin := func(incarnation uint64) bool {
		return incarnation == sl.update(func(g transfer.Gate) transfer.Gate {
			g, _ = g.Admit(transfer.MessageClaim, incarnation, 1)
			return g
		}).Incarnation
	}
	dropped := 0
	for incarnation := uint64(1); incarnation <= incarnations; incarnation++ {
		if !begin(incarnation) {
			t.Fatalf("incarnation %d does not begin", incarnation)
		}
		r := tab.ensureRecord(g, 5, 3)
		r.state.Store(sl, makeState(open, localCarrier, incarnation))
		if _, found := tab.find(7, 5, 3); found != r {
			t.Fatalf("the record of incarnation %d is lost", incarnation)
		}
		if sl.update(func(g transfer.Gate) transfer.Gate { return g.Retire(incarnation) }).Incarnation != 0 {
			t.Fatalf("incarnation %d does not end", incarnation)
		}
		if g.columns.Load() == nil {
			dropped++
		}
	}
	close(stop)
	wg.Wait()
	tab.drop(g)
	if g.columns.Load() != nil {
		t.Error("records of a group without incarnations are kept")
	}
	if begin(incarnations) {
		t.Error("an incarnation that has ended begins again")
	}
	t.Logf("dropped at once after %d of %d incarnations", dropped, incarnations)
}

// A late message may come from an ingest node that has not seen its model leave.
func TestRemovedGroupRefusesEveryIncarnation(t *testing.T) {
	var tab table
	begins := func(sl *slot, incarnation uint64) bool {
		return incarnation == sl.update(func(g transfer.Gate) transfer.Gate {
			g, _ = g.Admit(transfer.MessageClaim, incarnation, 1)
			return g
		}).Incarnation
	}
	last := tab.slot(7, 3)
	begins(last, 5)
	if tab.remove(last.group); tab.lookup(7, 3) != last {
		t.Fatal("the group is removed before its last incarnation has ended")
	}
	last.update(func(g transfer.Gate) transfer.Gate { return g.Retire(5) })
	tab.remove(last.group)
	if begins(last, 6) || begins(tab.slot(7, 3), 5) || begins(tab.slot(7, 4), 6) {
		t.Error("an incarnation begins in a removed group")
	}
	if tab.lookup(7, 3) != nil || tab.lookup(7, 4) != nil {
		t.Error("a removed group has a slot")
	}
	if !begins(tab.slot(6, 0), 2) || !begins(tab.slot(8, 0), 7) {
		t.Error("another group is refused")
	}
}
