package translate

import "slices"

// Nearly every persisted record of a hybrid slot holds the same count as one cell. Listing those records in a Go map
// would be costly, so such a record is "attached" instead: the cell stores the record's run and position, and
// persistedCounts.records omits it. A record is detached, and so listed in the map, before its count changes or its
// block is unmapped.

// maxAttachedRun is the highest run index that fits in cell.record.
const maxAttachedRun = 1<<32/maxRecordRun - 1

func (y *hybrid) countRecord(c *cell) countRecord {
	return countRecord{count: c.count, tier: c.column.tier(), pathOnly: y.pathOnly, group: y.groups[c.column.group()]}
}

// encode equals countRecord(c).encode().
func (y *hybrid) encode(c *cell) encodedCount {
	e := y.records[c.column]
	e.word |= uint64(c.count)
	return e
}

// cellOf returns the cell that has the same count as a stored record, so that the record can be attached. It returns
// nil if the block is not mapped in the record's partition, or if no such cell is without a record.
func (t *Translator) cellOf(r *record) *cell {
	y := t.hybrid
	if y == nil {
		return nil
	}
	n := y.node(r.hash)
	if n.id == 0 || t.runOf(n.id).part != r.part {
		return nil
	}
	for c := range y.cells.all(y.list(n)) {
		if c.record == 0 && y.encode(c) == r.encodedCount {
			return c
		}
	}
	return nil
}

// attachRecord attaches the record at a position of a run to cell c. It returns false if c is nil or the run's index
// does not fit in the cell. The caller must then list the record.
func (t *Translator) attachRecord(run uint32, pos uint16, c *cell) bool {
	if c == nil {
		return false
	}
	if run > maxAttachedRun {
		c.record = 0
		return false
	}
	c.record = run*maxRecordRun + uint32(pos)
	t.persisted.attached++
	return true
}

// awaitsRecord is the cell.record of a cell that newCellRecords has listed. It names run 0, which is unused.
const awaitsRecord = 1

// newCellRecords returns the records that the cells of the refreshed nodes still lack, in the order of the nodes. The
// nodes lead directly to their cells, so recording a block that a group has just stored needs no lookup. writeRecords
// must have run before.
func (t *Translator) newCellRecords(nodes []node) []newRecord {
	y := t.hybrid
	fresh := t.scratch.records[:0]
	for _, n := range nodes {
		if n.id == 0 {
			continue
		}
		for c := range y.cells.all(y.list(n)) { // none if the block has been unmapped since
			if c.count == 0 || c.record != 0 || len(t.persisted.records) > 0 && t.persisted.lists(n.hash, y.encode(c)) {
				continue
			}
			c.record = awaitsRecord
			// The fields are written in place, because copying a struct right after it was built stalls the CPU.
			fresh = append(fresh, newRecord{})
			r := &fresh[len(fresh)-1]
			r.hash = n.hash
			r.encodedCount = y.records[c.column]
			r.word |= uint64(c.count)
			r.part = t.runOf(n.id).part
			r.cell = c
		}
	}
	return fresh
}

// lists reports whether a hash has a detached record with this count.
func (l *persistedCounts) lists(h uint64, e encodedCount) bool {
	return slices.ContainsFunc(l.records[h], func(r record) bool { return r.encodedCount == e })
}

// dropAttached drops the record of a cell whose count is about to become 0. The caller must call flushRanges
// afterwards.
func (t *Translator) dropAttached(h uint64, c *cell) {
	if c.record == 0 {
		return
	}
	t.scratch.dropped = append(t.scratch.dropped, droppedRecord{h, t.runs.at(c.record / maxRecordRun).part})
	t.dropRecord(c.record/maxRecordRun, int(c.record%maxRecordRun), t.hybrid.encode(c).blocks())
	t.persisted.attached--
	c.record = 0
}

// droppedRecord remembers the hash and partition of a record that dropAttached has dropped in this batch; see
// recallHomes.
type droppedRecord struct {
	hash uint64
	part uint16
}

// recallHomes finds the partition for the counts of a hash that this batch has unmapped while a group still holds it.
// Such a hash normally keeps the partition of its detached records. If dropAttached has dropped all its records earlier
// in the batch, only Scratch.dropped still has that partition. Without this step, whether the counts are recorded would
// depend on the order of the removals.
func (t *Translator) recallHomes() {
	l := t.persisted
	if !t.recordsDoubts() || !slices.ContainsFunc(t.scratch.visited, t.lacksHome) {
		return
	}
	l.recalled = map[uint64]uint16{}
	for _, r := range t.scratch.dropped {
		if t.lacksHome(node{hash: r.hash}) {
			l.recalled[r.hash] = r.part
			l.touch(r.hash)
		}
	}
}

// lacksHome reports whether an unmapped hash has cells, but no partition for their records.
func (t *Translator) lacksHome(n node) bool {
	if n.id != 0 || t.hybrid.unplaced[n.hash] == 0 {
		return false
	}
	_, ok := t.persisted.home(n.hash)
	return !ok
}

// detachRecord moves a cell's attached record into the map, where the next writeRecords keeps or drops it.
func (t *Translator) detachRecord(n node, c *cell) {
	if c.record == 0 {
		return
	}
	run := c.record / maxRecordRun
	t.persisted.list(record{
		hash:         n.hash,
		encodedCount: t.hybrid.encode(c),
		run:          run,
		pos:          uint16(c.record % maxRecordRun),
		part:         t.runs.at(run).part,
	})
	t.persisted.touch(n.hash)
	t.persisted.attached--
	c.record = 0
}

func (t *Translator) detachRecords(n node) {
	for c := range t.hybrid.cells.all(t.hybrid.list(n)) {
		t.detachRecord(n, c)
	}
}
