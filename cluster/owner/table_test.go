package owner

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
		}).Life
	}
	dropped := 0
	for incarnation := uint64(1); incarnation <= incarnations; incarnation++ {
		if !begin(incarnation) {
			t.Fatalf("life %d does not begin", incarnation)
		}
		r := tab.ensureRecord(g, 5, 3)
		r.state.Store(makeState(open, localCarrier, incarnation))
		if _, found := tab.find(7, 5, 3); found != r {
			t.Fatalf("the record of life %d is lost", incarnation)
		}
		if sl.update(func(g transfer.Gate) transfer.Gate { return g.Retire(incarnation) }).Life != 0 {
			t.Fatalf("life %d does not end", incarnation)
		}
		if g.columns.Load() == nil {
			dropped++
		}
	}
	close(stop)
	wg.Wait()
	tab.drop(g)
	if g.columns.Load() != nil {
		t.Error("records of a group without lives are kept")
	}
	if begin(incarnations) {
		t.Error("a life that has ended begins again")
	}
	t.Logf("dropped at once after %d of %d lives", dropped, incarnations)
}
