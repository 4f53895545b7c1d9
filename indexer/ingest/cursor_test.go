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

func TestFlagsNeedProtocol15(t *testing.T) {
	for supported, want := range map[bool]uint16{false: 0x0003, true: 0x6003} {
		s := SlotWriter{Out: &Output{Protocol15: func() bool { return supported }}}
		s.Disordered = true
		s.Repeats = true
		if got := s.note(2, true); got != want {
			t.Errorf("protocol 15 is %v: note %#x, want %#x", supported, got, want)
		}
	}
}

// A node of release 1.1 would read these flags as part of the cache group's number.
func TestDoubtsAreNotFlaggedBeforeProtocol15(t *testing.T) {
	for supported, want := range map[bool]catalog.Doubts{false: 0, true: catalog.DoubtMemoryLimit} {
		s := SlotWriter{Out: &Output{Protocol15: func() bool { return supported }}}
		s.Doubts.Raise(catalog.DoubtMemoryLimit, indexer.AllTiers.Mask())
		if got := s.uncommitted(s.Doubts.Losses()); got != want {
			t.Errorf("protocol 15 is %v: the cursor waits for %q, want %q", supported, got, want)
		}
	}
}
