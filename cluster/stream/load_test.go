package stream

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/mockdynamo"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

// largePrompts prompts of 100 blocks take three pieces.
const largePrompts = 400

func hostPrompts(from, n int) (events []mockdynamo.Event) {
	for p := range n {
		events = append(events, cached(indexer.Host, from+p, 0, 100))
	}
	return events
}

func (f *dynamoFleet) midLoad(d *dynamoWorker) bool {
	slot := indexer.Slot(d.registered().Slot)
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.owners.cursors[slot].Unsound()
}

func TestDumpIsLoadedInPieces(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		other, d := f.start(1, 0), f.start(2, 0, hostPrompts(0, largePrompts)...)
		f.wait(pieceEvery / 2)
		other.publish(cached(indexer.Device, 1, 0, 3))
		other.want(1, 3)
		equal(t, "loading", f.midLoad(d) && f.m.Loading(), true)
		d.publish(evicted(indexer.Host, 0, 60, 100))
		st := f.source("2").Ranks[0]
		equal(t, "blocks", st.Translator.Mapped, 100*largePrompts-40)
		equal(t, "runs", st.Translator.Runs, largePrompts)
		equal(t, "orphans", st.Counters.Orphaned, 0)

		// A second dump, whose load is interrupted, takes no block away that stays.
		d.Record(append(hostPrompts(largePrompts, 9), evicted(indexer.Host, 1, 10, 100))...)
		d.publish(cached(indexer.Device, 2, 0, 120))
		f.wait(pieceEvery / 2)
		equal(t, "loading again", f.midLoad(d), true)
		d.e.disconnect()
		for p := 3; p < largePrompts; p += 10 {
			d.want(p, 100)
		}
		d.e.connect()
		f.wait(3 * time.Second)
		f.owners.move(func() {})
		f.wait(time.Minute)
		d.want(0, 60)
		d.want(1, 10)
		d.want(2, 120)
		d.want(largePrompts+8, 100)
		equal(t, "incarnation", d.registered().Incarnation, st.Incarnation)
		equal(t, "dumps", d.Dumps(), 3)
		equal(t, "loading at the end", f.m.Loading(), false)
	})
}

func TestBlocksAreDroppedBetweenPieces(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, hostPrompts(0, largePrompts)...)
		f.wait(pieceEvery / 2)
		for range 2 * indexer.MaxSince {
			f.m.shedShare(0.1)
		}
		if shed := f.source("1").Ranks[0].Counters.Shed; shed < pieceSteps/2*7/10 {
			t.Errorf("only %d blocks were dropped", shed)
		}
		equal(t, "unsound", f.midLoad(d), false)
		f.wait(20 * time.Second)
		equal(t, "blocks", f.rank("1", 0).Translator.Mapped, 100*largePrompts)
	})
}

func TestDroppedBlocksReturnWhenEveryOwnerHasRoom(t *testing.T) {
	var owner atomic.Uint64
	const limit = 1 << 20
	owners := func(_ *Config, d *Deps) {
		d.OwnersUsage = func() ([]budget.Usage, bool) { return []budget.Usage{{Index: owner.Load(), IndexLimit: limit}}, true }
	}
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 5*time.Second, hostPrompts(0, 20)...)
		f.wait(10 * time.Second)
		incarnation := d.registered().Incarnation
		owner.Store(limit)
		f.m.shedShare(0.5)
		f.wait(0)
		f.owners.move(func() {})
		f.wait(time.Minute)
		f.owners.move(func() {})
		for range 20 { // a node that keeps dropping
			owner.Store(limit / 2)
			f.wait(5 * time.Second)
			owner.Store(limit)
			f.wait(2 * time.Second)
		}
		equal(t, "dumps while an owner is full", d.Dumps(), 1)

		owner.Store(limit * 94 / 100)
		f.wait(10 * time.Minute)
		equal(t, "dumps while the blocks do not fit", d.Dumps(), 2) // the successor learns their number
		equal(t, "blocks", f.rank("1", 0).Translator.Mapped, 1000)

		owner.Store(limit / 2)
		loading := false
		for i := range 20 {
			d.publish(cached(indexer.Host, i, 100, 110), evicted(indexer.Host, i, 105, 110), cached(indexer.Device, 100, i, i+1))
			d.want(100, i+1)
			f.wait(777 * time.Millisecond)
			loading = loading || f.m.Loading()
		}
		equal(t, "loading, which delays a quarantine", loading, true)
		for p := range 20 {
			d.want(p, 105)
		}
		f.owners.move(func() {})
		f.wait(10 * time.Minute)
		equal(t, "dumps", d.Dumps(), 3)
		equal(t, "incarnation", d.registered().Incarnation, incarnation)
	}, owners)
}

func TestDumpsDrawOnTheBudget(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		const size = 256 << 10 // an eighth holds 1,024 blocks
		f.m.setUsage(budget.Usage{Budget: size, Needed: size / 8 * 7})
		a := f.start(1, 100*time.Millisecond, append(hostPrompts(1, 20), cached(indexer.Device, 0, 0, 100))...)
		b := f.start(2, 0, hostPrompts(0, 1)...)
		equal(t, "requests at once", a.Dumps()+b.Dumps(), 1)
		f.wait(time.Minute)
		a.want(0, 100)
		b.want(0, 100)
		if st := f.rank("1", 0); st.Counters.Shed < 2100-1024 || a.Dumps() > 1 {
			t.Errorf("%d blocks dropped, %d dumps", st.Counters.Shed, a.Dumps())
		}
		f.m.setUsage(budget.Usage{Budget: 1 << 30})
		f.wait(15 * time.Second)
		equal(t, "blocks", f.rank("1", 0).Translator.Mapped, 2100)
		equal(t, "last drop", f.rank("1", 0).LastShed, time.Time{})
	})
}

func TestLongRecoveryWithoutADump(t *testing.T) {
	runDynamo(t, func(f *dynamoFleet) {
		d := f.start(1, 0, cached(indexer.Device, 1, 0, 5))
		f.settle()
		d.Record(evicted(indexer.Device, 2, 0, 150_000), cached(indexer.Device, 1, 5, 9)) // over a megabyte
		d.publish(cached(indexer.Device, 1, 9, 10))
		f.settle()
		d.want(1, 10)
		equal(t, "dumps", d.Dumps(), 1)
	})
}
