package translate

import (
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// inheritPersisted restores the counts of duplicate blocks and cache groups when this node takes over a slot. The
// replicas' dumps carry these counts as records that are encoded as blocks (persistedformat.go). inheritPersisted runs
// after all real blocks are mapped, so that each record can be attached to its cell at once.
func (t *Translator) inheritPersisted(parts []Inherited) error {
	for _, p := range parts {
		for run := range byRun(p.Extents) {
			if run[0].Anchor != indexer.LedgerAnchor {
				continue
			}
			if err := t.inheritRecords(t.parts.index(p.Partition), run); err != nil {
				return fmt.Errorf("partition %d: %w: run %d: %w", p.Partition, ErrInherit, run[0].Run, err)
			}
		}
	}
	return nil
}

// inheritRecords restores the records in the extents of one dumped run. part is the partition's index in partTable.
func (t *Translator) inheritRecords(part uint32, extents []indexer.Extent) error {
	if t.persisted == nil {
		return errors.New("holds counts, and Config.PersistCounts is off")
	}
	run := t.runs.make(runRecord{wire: uint32(extents[0].Run), part: uint16(part), ns: t.namespaces.hold(0), extent: maxRecordRun})
	t.parts.list[part].runs++
	t.runs.live++
	blocks, err := decodeRecordBlocks(run, uint16(part), extents)
	if err != nil {
		return err
	}
	for len(blocks) > 0 {
		r, err := firstRecord(blocks)
		if err != nil {
			return err
		}
		if err := t.inheritCount(r); err != nil {
			return err
		}
		t.addRecord(&r, nil)
		blocks = blocks[r.blocks():]
	}
	return nil
}

// decodeRecordBlocks returns one record for each block in the extents of a dumped run. These blocks encode counts and
// doubts instead of cached tokens (persistedformat.go). A record in resizedFormat takes two blocks, so it yields two
// entries, which firstRecord joins. run and part are the indexes in runTable and partTable that each record is given.
func decodeRecordBlocks(run uint32, part uint16, extents []indexer.Extent) (blocks []record, err error) {
	end := 0
	for _, st := range extents {
		if !liesWithin(&st, end, maxRecordRun) || st.Tiers != indexer.Device.Mask() {
			return nil, errors.New("malformed stretch of records")
		}
		end = int(st.Start) + len(st.Engines)
		for i, h := range st.Engines {
			blocks = append(blocks, record{
				hash:         h,
				encodedCount: encodedCount{word: st.Locals[i] ^ h*tagMul},
				run:          run,
				pos:          uint16(int(st.Start) + i),
				part:         part,
			})
		}
	}
	return blocks, nil
}

// firstRecord returns the record that begins with the first of these blocks.
func firstRecord(blocks []record) (record, error) {
	r := blocks[0]
	if r.format() > doubtFormat {
		return record{}, fmt.Errorf("record of format %d, which a later release wrote", r.format())
	}
	if r.format() == resizedFormat {
		if len(blocks) == 1 || blocks[1].pos != r.pos+1 {
			return record{}, errors.New("truncated record")
		}
		r.piece = blocks[1].hash
		r.shape = blocks[1].word
	}
	return r, nil
}

// inheritCount restores the doubt or the count in a record.
func (t *Translator) inheritCount(r record) error {
	c := r.decode()
	empty := c.count == 0 && c.offset == 0
	switch {
	case r.encodedCount == doubtRecord:
		t.keepDoubt(r.hash, r.part)
	case r.format() == doubtFormat || c.tier >= indexer.NumTiers || empty:
		return errors.New("malformed record")
	case c.group.Window == 0:
		t.copies.set(r.hash, c.tier, min(c.count, maxCopies-1))
	case !t.inheritState(r.hash, c):
		return errors.New("malformed record of a cache group")
	}
	return nil
}

// checkRecords checks that each inherited count is in the partition of the hash that it describes.
func (t *Translator) checkRecords() error {
	for h, records := range t.persisted.records {
		id := t.blocks.find(h)
		part, _ := t.persisted.home(h)
		if id != 0 {
			part = t.runOf(id).part
		}
		for _, r := range records {
			c := r.decode()
			needsBlock := c.group.Window == 0 || c.pathOnly
			misplaced := r.part != part || id == 0 && needsBlock
			if misplaced && r.encodedCount != doubtRecord {
				return errors.New("a count describes a block that its partition does not hold")
			}
		}
	}
	return nil
}
