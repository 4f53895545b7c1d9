package translate

import (
	"errors"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/tree"
)

// Block 2 follows a hole, so a dump can only guess its parent among the hashes 1 and 9, which share a position. The
// heir must not act on that guess in a batch that the partition has already applied.
func TestHeirPostponesCheckpointsOfAppliedBatches(t *testing.T) {
	openTree := func() indexer.Index { // the reference index remembers the true parent
		x, err := tree.Open(tree.Config{Lanes: 1, OnFault: func(_ indexer.Header, err error) { t.Error(err) }})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { x.Close() })
		return x
	}
	s := &splitSlot{New(splitConfig), t, openTree()}
	defer func() { s.Close() }()
	store := func(engines, locals []uint64) {
		s.Store(Store{Engines: engines, Content: blockhash.Content{Locals: locals}, Count: CountAlways})
	}
	nameGroup := func() {
		s.SetHybrid(false)
		s.AddGroup(Group{ID: 7, Window: 2})
	}
	s.batch(1, func() {
		nameGroup()
		store([]uint64{1, 2}, []uint64{100, 200})
		store([]uint64{9}, []uint64{100})
	})
	s.batch(2, func() { s.Remove(indexer.Device, []uint64{1}) })
	s.batch(3, func() {
		store([]uint64{1}, []uint64{100})
		s.StoreGroup(7, indexer.Device, []uint64{1, 2}, CountAlways)
	})
	s.batch(4, nameGroup)
	resumes := func() bool { return s.tiersOf(2).Has(indexer.DeviceCheckpoint) }
	if !resumes() {
		t.Fatal("no checkpoint before the failover")
	}

	s.Close()
	s.Translator = New(splitConfig)
	if _, _, err := s.Inherit(moveSlot(t, s.index, openTree(), 4)); err != nil {
		t.Fatal(err)
	}
	s.Begin(4)
	nameGroup()
	if err := s.End(func(indexer.Frame) error { return errors.New("the partition has this batch") }); err != nil {
		t.Fatal(err)
	}
	// The heir would not see the eviction of the true parent's state, so the checkpoint must not stay.
	if s.batch(5, func() {}); resumes() {
		t.Error("the checkpoint outlasts the replay")
	}
}
