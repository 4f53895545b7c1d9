package stream

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// During a gap, the first blocks of a prompt move to another tier. A successor must still index a host store below the rest.
func TestDumpLeavesNoHole(t *testing.T) {
	for _, c := range []struct{ from, to indexer.Tier }{{indexer.Host, indexer.Device}, {indexer.Device, indexer.Host}} {
		runDynamo(t, func(f *dynamoFleet) {
			d := f.start(1, 0, cached(c.from, 0, 0, 6), cached(indexer.Host, 0, 2, 6))
			f.wait(3 * time.Second)
			d.Record(append(hostPrompts(1, 9), cached(c.to, 0, 0, 2), evicted(c.from, 0, 0, 2))...)
			d.publish(cached(indexer.Device, largePrompts+1, 0, 1))
			f.wait(3 * time.Second)
			equal(t, "dumps", d.Dumps(), 2)

			f.owners.move(func() {})
			f.wait(3 * time.Second)
			d.publish(cached(indexer.Host, 0, 6, 10))
			f.wait(time.Minute)
			d.want(0, 10)
			equal(t, "dumps after the failover", d.Dumps(), 3)
		})
	}
}

func TestInheritedHoleIsInDoubt(t *testing.T) {
	for name, c := range map[string]struct {
		next encode.Event
		want catalog.Doubts
	}{
		"descendants evicted":     {remove("abcd", "abc"), 0},
		"whole prefix stored":     {store("", "abcd"), 0},
		"device store below":      {store("abcd", "e"), catalog.DoubtHoles | catalog.DoubtMissedStores},
		"host store below":        {on("CPU", store("abcd", "e")), catalog.DoubtHoles | catalog.DoubtMissedStores},
		"store of another prefix": {store("", "xy"), catalog.DoubtHoles},
	} {
		t.Run(name, func(t *testing.T) {
			runWithOwners(t, nil, func(w *world, x *fakeOwners) {
				e := w.engine("e1", true)
				w.register("w1", e)
				e.publish(batch(store("", "abcd")))
				e.publish(batch(remove("ab")))
				w.wantDoubts("before the failover", 0)
				x.move(func() {})
				w.wantDoubts("after the failover", catalog.DoubtHoles)
				e.publish(batch(c.next))
				w.wantDoubts("after the next event", c.want)
			})
		})
	}
}
