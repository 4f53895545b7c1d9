package translate

import "slices"

// Nearly all ledger records of a hybrid slot repeat the count of a cell. Such a record is attached: the cell has its
// position, and persistedCounts.records omits it. It is detached before the count changes or the block is unmapped.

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

// cellOf returns the cell that a stored record repeats, if its block is mapped and it has no record yet.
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

// attachRecord attaches the record at a position of a run to its cell, which may be nil. It returns false if that is
// impossible.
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

// newCellRecords returns the records that the cells of refreshed nodes lack, in the order of the nodes. writeRecords
// must have handled persistedCounts.dirty before. It thus costs no lookup to record a block that a group has just stored.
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

// lists reports whether a hash has this record, and it is not attached.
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

// droppedRecord has the described hash of a record, and its index in partTable.
type droppedRecord struct {
	hash uint64
	part uint16
}

// recallHomes finds the partition of the unmapped hashes that a group holds, and whose records dropAttached has
// dropped in this batch. Otherwise their counts would be recorded only if the block was removed before its groups.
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

func (t *Translator) lacksHome(n node) bool {
	if n.id != 0 || t.hybrid.unplaced[n.hash] == 0 {
		return false
	}
	_, ok := t.persisted.home(n.hash)
	return !ok
}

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
