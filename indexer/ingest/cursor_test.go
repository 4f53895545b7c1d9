package ingest

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Index snapshots store these digests, and nodes of other releases send them.
func TestStoredNotes(t *testing.T) {
	type note struct {
		group                                        int64
		gapped, missed, disordered, repeats, doubted bool
		unreported, unproved                         bool
	}
	for digest, want := range map[uint64]note{
		0xa1b2c3d4e5f60000: {group: -1},
		0xa1b2c3d4e5f60003: {group: 2},
		0xa1b2c3d4e5f68001: {missed: true, unreported: true},
		0xa1b2c3d4e5f6fffe: {group: -1, gapped: true, missed: true, unreported: true},
		// From protocol 15:
		0xa1b2c3d4e5f64001: {disordered: true},
		0xa1b2c3d4e5f62001: {repeats: true},
		0xa1b2c3d4e5f61000: {group: -1, doubted: true},
		0xa1b2c3d4e5f68803: {group: 2, missed: true},
		0xa1b2c3d4e5f60401: {unproved: true},
		0xa1b2c3d4e5f6f003: {group: 2, missed: true, disordered: true, repeats: true, doubted: true, unreported: true},
	} {
		c := Cursor{Digest: digest}
		if got := (note{c.CacheGroup(), c.Gapped(), c.Missed(), c.Disordered(), c.Repeats(), c.Doubted(), c.MissedUnreported(), c.AdapterUnproved()}); got != want || c.Unsound() {
			t.Errorf("%#x: got %+v, want %+v", digest, got, want)
		}
	}
}

func TestNoteCarriesTheFlags(t *testing.T) {
	var s SlotWriter
	s.Disordered = true
	s.Repeats = true
	if got := s.note(2, true); got != 0x6003 {
		t.Errorf("note %#x, want 0x6003", got)
	}
}

func TestCursorWaitsForADoubtThatTheCatalogLacks(t *testing.T) {
	var s SlotWriter
	s.Doubts.Raise(catalog.DoubtMemoryLimit, indexer.AllTiers.Mask())
	if got := s.uncommitted(s.Doubts.Losses()); got != catalog.DoubtMemoryLimit {
		t.Errorf("the cursor waits for %q", got)
	}
}
