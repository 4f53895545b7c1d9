package receive

import (
	"context"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Resync messages that arrive after their incarnation has ended allocate no records.
func TestLateResyncCreatesNoRecords(t *testing.T) {
	if err := inWorld(t, func(w *world) error {
		a := w.start("a")
		tab := &w.owner.table
		sl := tab.slot(9, 0)
		g := sl.group
		sl.update(func(g transfer.Gate) transfer.Gate { return g.Retire(5) })
		tab.drop(g)
		var b indexer.FrameBuilder
		for p := range indexer.PartitionID(256) {
			b.Reset(indexer.Header{Group: 9, Partition: p, Incarnation: 5, AssignmentEpoch: 5})
			b.Clear(indexer.AllTiers)
			a.send(wire.AppendResync(nil, true, false, b.Frame()))
		}
		if err := a.awaitAcks(); err != nil {
			return err
		}
		n := 0
		for range g.ofSlot(0) {
			n++
		}
		if n > 0 {
			t.Errorf("%d records of a group without incarnations, each with a chunk of 1.5 KB", n)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// An incarnation ends while frames of a local resync are in flight to the index.
func TestRetireWaitsForLocalResync(t *testing.T) {
	if err := inWorld(t, func(w *world) error {
		l := wire.SlotIncarnation{Group: testGroup, Slot: 3, Incarnation: 5}
		if !w.owner.BeginLocal(l, 5, 0) {
			t.Fatal("not begun")
		}
		w.index.shut()
		var b indexer.FrameBuilder
		b.Reset(indexer.Header{Group: l.Group, Slot: l.Slot, Incarnation: l.Incarnation, AssignmentEpoch: 5})
		lo, en := b.Store(indexer.Device, 0, 0, indexer.Parent{}, 1)
		lo[0], en[0] = 1, 1
		if err := w.local.Write(b.Frame()); err != nil {
			return err
		}
		done := make(chan error, 1)
		w.owner.Retire(catalog.Retired{Group: uint32(l.Group), Slot: uint32(l.Slot), Incarnation: l.Incarnation}, func(err error) { done <- err })
		time.Sleep(time.Second)
		w.index.open()
		if err := <-done; err != nil {
			return err
		}
		if err := w.local.Flush(context.Background()); err != nil {
			return err
		}
		if held := w.index.Stats().Held[0]; held > 0 {
			t.Errorf("the slot is purged and holds %d blocks", held)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}
