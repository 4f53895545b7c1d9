package translate

import (
	"testing"

	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// buildOpList returns the events of LRU caches that serve generated conversations.
func buildOpList(tb testing.TB, requests int, cfg oplist.Config) *oplist.List {
	tr, err := trace.Generate(trace.DefaultGenerate(requests))
	if err != nil {
		tb.Fatal(err)
	}
	l, err := oplist.Build(tr, cfg)
	if err != nil {
		tb.Fatal(err)
	}
	return l
}

// translateOpList feeds the list to the translators, with one batch per event.
func translateOpList(tb testing.TB, l *oplist.List, ts []*Translator, emit func(indexer.Frame) error) {
	var sequence uint64
	for op := range l.All {
		if op.Kind == oplist.Query {
			continue
		}
		t := ts[op.Worker]
		t.Begin(sequence)
		sequence++
		if op.Kind == oplist.Removed {
			t.Remove(indexer.Device, op.Keys)
		} else {
			t.Store(Store{HasParent: op.HasParent, Parent: op.Parent, Engines: op.Keys, Content: blockhash.Content{Locals: op.Contents}})
		}
		if err := t.End(emit); err != nil {
			tb.Fatal(err)
		}
	}
}

func newFleet(n int, mem *Memory, k kernel) []*Translator {
	s := NewScratch()
	s.kernel = k
	ts := make([]*Translator, n)
	for i := range ts {
		ts[i] = New(Config{Slot: indexer.Slot(i), BlockSize: 16, Memory: mem, Scratch: s,
			Partition: func(first uint64) indexer.PartitionID { return indexer.PartitionID(first >> 56) }})
	}
	return ts
}

// After the list is translated, the translators and the fake owners must hold exactly the caches' final content.
func TestOpListFrames(t *testing.T) {
	requests := 2400
	if *long {
		requests *= 5
	}
	l := buildOpList(t, requests, oplist.Config{Copies: 1, Workers: 16, Capacity: 2048})
	ts := newFleet(16, NewMemory(), bestKernel())
	owners := make([]*owner, len(ts))
	for i := range owners {
		owners[i] = newOwner()
	}
	translateOpList(t, l, ts, func(f indexer.Frame) error { return owners[f.Header().Slot].apply(f) })
	want := make([]map[uint64]bool, len(ts))
	for i := range want {
		want[i] = map[uint64]bool{}
	}
	for op := range l.All {
		for _, k := range op.Keys {
			if op.Kind == oplist.Removed {
				delete(want[op.Worker], k)
			} else {
				want[op.Worker][k] = true
			}
		}
	}
	for i, tr := range ts {
		if err := tr.audit(); err != nil {
			t.Fatalf("worker %d: %v", i, err)
		}
		s := tr.Stats()
		if int(s.Mapped) != len(want[i]) || owners[i].names() != len(want[i]) || len(owners[i].covered()) != len(want[i]) {
			t.Fatalf("worker %d: %d mapped, %d names, want %d", i, s.Mapped, owners[i].names(), len(want[i]))
		}
		for k := range want[i] {
			if tr.Lookup(k) != HashHeld {
				t.Fatalf("worker %d: hash %#x is lost", i, k)
			}
		}
		if s.Unknown != 0 || s.Rejected != 0 {
			t.Fatalf("worker %d: %+v", i, s)
		}
	}
}
