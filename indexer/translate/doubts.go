package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// In this package, a doubt is a record about one hash (persistedformat.go), and not the doubt of a rank that
// ARCHITECTURE.md defines. The record says that the engine may hold device copies of the hash that no other record
// counts. Without it, an heir would conclude that the engine lacks the block, and would count a full report as a new
// copy (reports.go). A hybrid slot keeps a doubt in two cases:
//
//   - A cache group holds a hash that is no longer mapped, and the records of its counts are dropped. The doubt
//     replaces them in their partition.
//   - A store was not counted, or the doubt was inherited. The doubt then lasts until the device is cleared.

// maxDoubts limits the doubts that uncounted stores add. Beyond the limit, the slot is not Inheritable. The owners
// learn that only with the next cursor, so up to maxDoubts further stores still get a doubt about their first hash; see
// StoreMayBeReport.
const maxDoubts = 1 << 12

// doubtRecord is the only value of a doubt.
var doubtRecord = encodedCount{word: doubtFormat<<12 | 1}

// doubts holds the doubts that last until a clear.
type doubts struct {
	parts   map[uint64]uint16 // by hash: the index in partTable
	pending [][]uint64        // hashes of uncounted stores, each beginning with the store's first
	queued  int               // number of these hashes
}

// recordsDoubts reports whether the slot keeps doubts. Only a hybrid slot with a full-attention group and persisted
// counts does.
func (t *Translator) recordsDoubts() bool {
	return t.persisted != nil && t.hybrid != nil && !t.hybrid.pathOnly
}

// doubt marks the hashes of an uncounted root store in the filter, and queues their doubts for placeDoubts. The store's
// partition is not known until its first block is mapped.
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

// placeDoubts runs at the end of a batch, and assigns the queued doubts to the partition of their store's first block.
// If that partition has already applied the batch, the doubts stay queued.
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

// keepDoubt keeps a doubt about a hash, in a partition, until the device is cleared.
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

// wantedDoubt appends the doubt record that a hash needs, if any. recorded is true if the counts of the hash have a
// partition for their own records.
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

// noteUnmapped handles a hash that this batch has unmapped while a cache group still holds it on the device. If no
// record shows the partition that the hash had, its doubt cannot be stored, so the hash is only marked as uncounted.
func (t *Translator) noteUnmapped(h uint64) {
	if !t.hybrid.heldIn(node{hash: h}, indexer.Device) || !t.recordsDoubts() {
		return
	}
	if _, hasHome := t.persisted.home(h); !hasHome && len(t.persisted.records[h]) == 0 {
		t.copies.markUncounted(h)
	}
}
