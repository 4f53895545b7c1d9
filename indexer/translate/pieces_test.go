package translate

import (
	"errors"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/indexer/reference"
)

// splitSlot is a slot with one indexed block, hash 30, whose window group has the blocks 10, 20 and 30.
type splitSlot struct {
	*Translator
	t     *testing.T
	index indexer.Index
}

var splitConfig = Config{PersistCounts: true, Partition: func(uint64) indexer.PartitionID { return 0 }}

func newSplitSlot(t *testing.T) *splitSlot {
	s := &splitSlot{New(splitConfig), t, reference.New(reference.Config{OnFault: func(_ indexer.Header, err error) { t.Error(err) }})}
	t.Cleanup(func() { s.Close(); s.index.Close() })
	return s
}

func (s *splitSlot) batch(seq uint64, events func()) {
	w := s.index.NewWriter()
	defer w.Close()
	s.Begin(seq)
	events()
	if err := errors.Join(s.End(w.Write), w.Flush(s.t.Context())); err != nil {
		s.t.Fatal(err)
	}
}

func (s *splitSlot) store() {
	s.SetHybrid(false)
	s.AddGroup(Group{ID: 7, Window: 5, Split: 3})
	s.StoreGroup(7, indexer.Device, []uint64{10, 20, 30}, CountAlways)
	s.Store(Store{Engines: []uint64{30}, Content: blockhash.Content{Locals: []uint64{1}}, Count: CountAlways})
	s.PlacePieces(7, 0, []uint64{10, 20, 30})
}

func (s *splitSlot) evict() { s.RemoveGroup(7, indexer.Device, []uint64{10}) }

func (s *splitSlot) dump(seq uint64) []Inherited {
	other := reference.New(reference.Config{})
	defer other.Close()
	return moveSlot(s.t, s.index, other, seq)
}

func (s *splitSlot) resumes() bool { return s.tiersOf(30).Has(indexer.DeviceCheckpoint) }

// A replay must neither count a piece twice, nor bring back one that the replicas have dropped since.
func TestPiecesInReplay(t *testing.T) {
	for _, evicted := range []bool{false, true} {
		s := newSplitSlot(t)
		history := []func(){s.store, func() {}}
		if evicted {
			history[1] = s.evict
		}
		s.batch(1, history[0])
		s.batch(2, history[1])
		s.Close()
		s.Translator = New(splitConfig)
		if _, _, err := s.Inherit(s.dump(2)); err != nil {
			t.Fatal(err)
		}
		s.batch(1, history[0])
		s.batch(2, history[1])
		s.batch(3, func() {})
		if s.resumes() == evicted {
			t.Errorf("evicted %v: checkpoint %v after the replay", evicted, s.resumes())
		}
		if s.batch(4, s.evict); s.resumes() {
			t.Errorf("evicted %v: the checkpoint outlives its piece", evicted)
		}
	}
}

// Snapshots hold ledger records, so these words of format 1 must stay readable.
func TestResizedRecordFixture(t *testing.T) {
	const count = 0x00000005_0007_1001
	engines := []uint64{30, 0, 30, 20, 30, 10}
	words := []uint64{count, 0x0003_0000, count, 0x0003_0001, count, 0x0003_0002}
	s := newSplitSlot(t)
	s.batch(1, s.store)
	parts := s.dump(1)
	records := &parts[0].Extents[slices.IndexFunc(parts[0].Extents, func(st indexer.Extent) bool { return st.Anchor == indexer.LedgerAnchor })]
	inherit := func(words []uint64) error {
		records.Engines, records.Locals = engines[:len(words)], nil
		for i, word := range words {
			records.Locals = append(records.Locals, engines[i]*tagMul^word)
		}
		s.Close()
		s.Translator = New(splitConfig)
		_, _, err := s.Inherit(parts)
		return err
	}
	for name, bad := range map[string][]uint64{
		"truncated":                words[:3],
		"a later format":           {count + 0x2000, 0},
		"an offset beyond a block": {count, 0x0003_0000, count, 0x0003_0003},
		"smaller and larger":       {count, 0x0002_0003_0000},
	} {
		if err := inherit(bad); !errors.Is(err, ErrInherit) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := inherit(words); err != nil {
		t.Fatal(err)
	}
	if s.batch(2, func() {}); !s.resumes() {
		t.Error("the records do not restore the checkpoint")
	}
	if s.batch(3, s.evict); s.resumes() {
		t.Error("the checkpoint outlives its piece")
	}
}
