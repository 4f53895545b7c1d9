package translate

// Nearly all ledger records of a hybrid slot repeat the count of a cell. Such a record is attached: the cell has its
// position, and ledger.records omits it. It is detached before the count changes or the block is unmapped.

// maxAttachedRun is the highest run index that fits in cell.record.
const maxAttachedRun = 1<<32/ledgerRun - 1

func (y *hybrid) countRecord(c *cell) countRecord {
	return countRecord{count: c.count, tier: c.column.tier(), pathOnly: y.pathOnly, group: y.groups[c.column.group()]}
}

// attachRecord attaches a stored record, and returns false if it repeats no cell.
func (t *Translator) attachRecord(r record) bool {
	y := t.hybrid
	if y == nil || r.run > maxAttachedRun {
		return false
	}
	n := y.node(r.hash)
	if n.id == 0 || t.runOf(n.id).part != r.part {
		return false
	}
	for c := range y.cells.all(y.list(n)) {
		if c.record == 0 && y.countRecord(c).encode() == r.encodedCount {
			c.record = r.run*ledgerRun + uint32(r.pos)
			t.ledger.attached++
			return true
		}
	}
	return false
}

func (t *Translator) detachRecord(n node, c *cell) {
	if c.record == 0 {
		return
	}
	run := c.record / ledgerRun
	t.ledger.list(record{
		hash:         n.hash,
		encodedCount: t.hybrid.countRecord(c).encode(),
		run:          run,
		pos:          uint16(c.record % ledgerRun),
		part:         t.runs.at(run).part,
	})
	t.ledger.attached--
	c.record = 0
}

func (t *Translator) detachRecords(n node) {
	for c := range t.hybrid.cells.all(t.hybrid.list(n)) {
		t.detachRecord(n, c)
	}
}
