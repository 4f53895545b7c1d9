package state

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// A dead member that is never removed accumulates pending purges. The cost of an unrelated entry and its view
// does not depend on their number.
func TestEntriesCostTheSameBesideADeadMember(t *testing.T) {
	l := newLog("a", "dead")
	growPending := func(upTo int) {
		for i := len(l.View().ToPurge["dead"]); i < upTo; i++ {
			ok(t, l.register(fmt.Sprint(i), "a"))
			r := ok(t, l.do(Command{Unregister: &Unregister{catalog.Unregistration{Worker: fmt.Sprint(i), Model: "m"}}})).Retired[0]
			ok(t, l.do(Command{Purged: &Purged{Member: "a", Slot: r}}))
		}
	}
	cost := func() uint64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for range 100 {
			refused(t, l.do(Command{Abort: new(uint64(1))}), ErrUnknown, "change 1")
			l.View()
		}
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	growPending(10)
	few := cost()
	growPending(2000)
	if many := cost(); many > 2*few {
		t.Errorf("100 entries allocate %d bytes when 10 slots are owed, and %d when it is 2,000", few, many)
	}
}

// Later entries do not change a view's pending purges, in whatever order incarnations end.
func TestPendingPurgesInViewsAreImmutable(t *testing.T) {
	l := newLog("a", "b")
	var views []*View
	var pending [][]catalog.Retired
	take := func() {
		views, pending = append(views, l.View()), append(pending, slices.Clone(l.View().ToPurge["b"]))
	}
	for i := range 20 {
		ok(t, l.register(fmt.Sprint(i), "a"))
	}
	for i := range 20 {
		r := ok(t, l.do(Command{Unregister: &Unregister{catalog.Unregistration{Worker: fmt.Sprint(i * 7 % 20), Model: "m"}}})).Retired[0]
		take()
		if i%3 == 0 {
			ok(t, l.do(Command{Purged: &Purged{Member: "b", Slot: r}}))
			take()
		}
	}
	for i, v := range views {
		if !slices.Equal(v.ToPurge["b"], pending[i]) {
			t.Fatalf("view %d: owed were %v, and are %v", i, pending[i], v.ToPurge["b"])
		}
	}
}
