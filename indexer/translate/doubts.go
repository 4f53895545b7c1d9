package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// A doubt is a ledger record of format 2. It says that the engine may hold device copies of a hash that no
// other record counts, so that an heir does not take the hash's absence as proof against a report (reports.go).
// A hybrid slot records one
//
//   - while a group holds a hash that is no longer mapped, in the partition that had its counts, unless those
//     stay there, and
//   - from an uncounted store or the inheritance of a doubt until the device is cleared.

// maxDoubts limits the doubts that uncounted stores add. Beyond it, the slot is not Inheritable. Its cursor says so
// only later, so as many further stores still get a doubt about their first hash; see StoreMayBeReport.
const maxDoubts = 1 << 12

// doubtRecord is the only value of a doubt.
var doubtRecord = encodedCount{word: doubtFormat<<12 | 1}

// doubts holds the doubts that last until a clear.
type doubts struct {
	parts   map[uint64]uint16 // by hash: the index in partTable
	pending [][]uint64        // hashes of uncounted stores, each beginning with the store's first
	queued  int               // number of these hashes
}

func (t *Translator) recordsDoubts() bool {
	return t.persisted != nil && t.hybrid != nil && !t.hybrid.pathOnly
}

// doubt marks the hashes of an uncounted root store, and prepares their doubts.
func (t *Translator) doubt(engines []uint64) {
	if len(engines) == 0 {
		return
	}
	d := &t.doubts
	record := t.recordsDoubts()
	wanted := []uint64{engines[0]}
	for i, h := range engines {
		t.copies.filter(h)
		if i == 0 || !record || t.copies.unrecorded {
			continue
		}
		if _, known := d.parts[h]; !known {
			wanted = append(wanted, h)
		}
	}
	if !record || len(d.parts)+d.queued+len(wanted) > maxDoubts {
		t.copies.unrecorded = true
		wanted = wanted[:1]
	}
	if record && len(d.parts)+d.queued < 2*maxDoubts {
		d.pending = append(d.pending, wanted)
		d.queued += len(wanted)
	}
}

// placeDoubts gives the pending doubts the partition of their store. Those of a partition that has already
// applied the batch stay pending.
func (t *Translator) placeDoubts() {
	d := &t.doubts
	d.pending = slices.DeleteFunc(d.pending, func(engines []uint64) bool {
		part, known := d.parts[engines[0]]
		if id := t.blocks.find(engines[0]); id != 0 {
			part = t.runOf(id).part
			known = true
		}
		switch {
		case !known:
			t.copies.unrecorded = true
		case t.hasBatch(t.parts.list[part].id):
			return false
		default:
			for _, h := range engines {
				t.keepDoubt(h, part)
			}
		}
		d.queued -= len(engines)
		return true
	})
}

func (t *Translator) keepDoubt(h uint64, part uint16) {
	if t.doubts.parts == nil {
		t.doubts.parts = map[uint64]uint16{}
	}
	t.doubts.parts[h] = part
	t.copies.filter(h)
	t.persisted.touch(h)
}

// dropDoubts forgets the doubts, but not the marks in the filter.
func (t *Translator) dropDoubts() {
	for h := range t.doubts.parts {
		t.persisted.touch(h)
	}
	t.doubts = doubts{}
	t.copies.unrecorded = t.copies.uncounted != nil
}

// wantedDoubt appends the doubt that a hash needs, if any. recorded is true if its counts are recorded.
func (t *Translator) wantedDoubt(dst []newRecord, h uint64, recorded bool) []newRecord {
	part, wanted := t.doubts.parts[h]
	had := t.persisted.records[h]
	losesRecords := !recorded && len(had) > 0
	if !wanted && losesRecords && t.recordsDoubts() {
		part = had[0].part
		wanted = t.hybrid.heldIn(node{hash: h}, indexer.Device)
	}
	if wanted {
		dst = append(dst, newRecord{record: record{hash: h, encodedCount: doubtRecord, part: part}})
	}
	return dst
}

// noteUnmapped handles a hash that this batch has unmapped, unless it is mapped again. Without an earlier record,
// its doubt has no partition.
func (t *Translator) noteUnmapped(h uint64) {
	if !t.hybrid.heldIn(node{hash: h}, indexer.Device) || !t.recordsDoubts() {
		return
	}
	if _, hasHome := t.persisted.home(h); !hasHome && len(t.persisted.records[h]) == 0 {
		t.copies.markUncounted(h)
	}
}
