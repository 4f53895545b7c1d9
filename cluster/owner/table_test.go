package owner

import (
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
)

// The records of a group go when it has no life any more, and none that a life has is lost
// while that happens.
func TestRecordsGoWithTheirGroup(t *testing.T) {
	var tab table
	const lives = 20_000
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
	begin := func(life uint64) bool {
		return life == sl.update(func(g transfer.Gate) transfer.Gate {
			g, _ = g.Admit(transfer.MessageClaim, life, 1)
			return g
		}).Life
	}
	dropped := 0
	for life := uint64(1); life <= lives; life++ {
		if !begin(life) {
			t.Fatalf("life %d does not begin", life)
		}
		r := tab.ensureRecord(g, 5, 3)
		r.state.Store(makeState(open, localCarrier, life))
		if _, found := tab.find(7, 5, 3); found != r {
			t.Fatalf("the record of life %d is lost", life)
		}
		if sl.update(func(g transfer.Gate) transfer.Gate { return g.Retire(life) }).Life != 0 {
			t.Fatalf("life %d does not end", life)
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
	if begin(lives) {
		t.Error("a life that has ended begins again")
	}
	t.Logf("dropped at once after %d of %d lives", dropped, lives)
}
