package translate

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

func doubtingSlot(t *testing.T) *splitSlot {
	s := newSplitSlot(t)
	s.batch(1, s.store)
	return s
}

func (s *splitSlot) failOver(seq uint64, parts []Inherited) {
	cfg := s.cfg
	s.Close()
	s.Translator = New(cfg)
	if _, _, err := s.Inherit(parts); err != nil {
		s.t.Fatal(err)
	}
	s.batch(seq+1, func() { s.SetHybrid(false); s.AddGroup(Group{ID: 7, Window: 5, Split: 3}) })
}

func recordWords(parts []Inherited) (words []uint64) {
	for _, st := range parts[0].Extents {
		for i := 0; st.Anchor == indexer.LedgerAnchor && i < len(st.Engines); i++ {
			words = append(words, st.Locals[i]^st.Engines[i]*tagMul)
		}
	}
	return words
}

// Snapshots hold ledger records, so this word of format 2 must stay readable.
func TestDoubtRecordFixture(t *testing.T) {
	const doubt = 0x2001
	s := doubtingSlot(t)
	s.batch(2, func() { s.MayBeReport([]uint64{30}, false) })
	s.batch(3, func() {
		s.RemoveGroup(7, indexer.Device, []uint64{10, 20, 30})
		s.Remove(indexer.Device, []uint64{30})
	})
	parts := s.dump(3)
	if got := recordWords(parts); !slices.Equal(got, []uint64{doubt}) {
		t.Fatalf("records %x", got)
	}
	s.failOver(3, parts)
	s.batch(5, s.storeBlock)
	if s.Lacks(7, []uint64{30}) {
		t.Error("the heir rules out a window that the engine may hold")
	}
}

func outlivedSlot(t *testing.T) *splitSlot {
	s := doubtingSlot(t)
	s.batch(2, func() { s.Remove(indexer.Device, []uint64{30}) })
	return s
}

func (s *splitSlot) storeBlock() {
	s.Store(Store{Engines: []uint64{30}, Content: blockhash.Content{Locals: []uint64{1}}})
}

// Snapshots hold these records without a block, so they must stay readable.
func TestRecordsOfAnUnmappedHashFixture(t *testing.T) {
	const word, shape = 0x5_0007_1001, 0x3_0000
	s := outlivedSlot(t)
	parts := s.dump(2)
	want := []uint64{word, shape, word, shape | 1, word, shape | 2}
	if got := recordWords(parts); !slices.Equal(got, want) {
		t.Fatalf("records %x", got)
	}
	s.failOver(2, parts)
	s.batch(4, s.storeBlock)
	if !s.resumes() || !s.Complete() {
		t.Errorf("the block has returned: checkpoint %v, complete %v", s.resumes(), s.Complete())
	}
}

func TestReplayDoesNotCountAnUnmappedHashTwice(t *testing.T) {
	for _, evicted := range []uint64{10, 30} {
		s := outlivedSlot(t)
		cfg := s.cfg
		s.Close()
		s.Translator = New(cfg)
		if _, _, err := s.Inherit(s.dump(2)); err != nil {
			t.Fatal(err)
		}
		s.batch(1, s.store)
		s.batch(2, func() { s.Remove(indexer.Device, []uint64{30}) })
		s.batch(3, func() { s.RemoveGroup(7, indexer.Device, []uint64{evicted}) })
		s.batch(4, s.storeBlock)
		if s.resumes() {
			t.Errorf("a checkpoint after the eviction of %d", evicted)
		}
	}
}

func TestDoubtsEndWithTheirCause(t *testing.T) {
	s := doubtingSlot(t)
	s.batch(2, func() { s.Remove(indexer.Device, []uint64{30}) })
	s.batch(3, func() { s.RemoveGroup(7, indexer.Device, []uint64{30}) })
	if s.persisted.count > 0 {
		t.Error("a doubt outlives the window's block")
	}
	s.batch(4, s.store)
	s.batch(5, func() { s.MayBeReport([]uint64{30}, false) })
	if s.Complete() || !s.Inheritable() {
		t.Errorf("after an uncounted store: complete %v, inheritable %v", s.Complete(), s.Inheritable())
	}
	s.batch(6, func() { s.Clear(indexer.AllTiers) })
	if s.persisted.count > 0 || !s.Complete() {
		t.Error("a doubt outlives a clear")
	}
}

// Only a frame that begins with a clear may go back to an earlier batch, as that of an unproved incarnation does.
func TestRecordsWithoutBlocksAreClearedAndNotDropped(t *testing.T) {
	s := doubtingSlot(t)
	s.batch(2, func() { s.Remove(indexer.Device, []uint64{30}) })
	if s.blocks.len() > 0 || s.persisted.count == 0 {
		t.Fatalf("%d blocks and %d records", s.blocks.len(), s.persisted.count)
	}
	s.Begin(0)
	s.Clear(indexer.AllTiers)
	var kinds []indexer.OpKind
	err := s.End(func(f indexer.Frame) error {
		var first indexer.Op
		f.Next(0, &first)
		kinds = append(kinds, first.Kind)
		return nil
	})
	if err != nil || !slices.Equal(kinds, []indexer.OpKind{indexer.OpClear}) {
		t.Errorf("the frames begin with %v; %v", kinds, err)
	}
}

func TestDoubtsAreBounded(t *testing.T) {
	s := doubtingSlot(t)
	s.batch(2, func() {
		for h := range uint64(3 * maxDoubts) {
			s.Store(Store{Engines: []uint64{100 + h}, Content: blockhash.Content{Locals: []uint64{100 + h}}})
			s.MayBeReport([]uint64{100 + h}, false)
		}
	})
	if n := len(s.doubts.parts); n > 2*maxDoubts || s.Inheritable() {
		t.Errorf("%d doubts, inheritable %v", n, s.Inheritable())
	}
}
