package translate

import (
	"cmp"
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// newRecord is a record that is about to be stored.
type newRecord struct {
	record
	cell *cell // the cell with the same count, if that is known
}

// writeRecords updates the records of the hashes whose counts have changed in this batch. For each hash it compares the
// wanted records with the stored ones, and adds the drops and stores of the difference to the batch's frames.
func (t *Translator) writeRecords() {
	l := t.persisted
	slices.Sort(l.dirty)
	fresh := t.scratch.records[:0]
	obsolete := t.scratch.obsolete[:0]
	for _, h := range slices.Compact(l.dirty) {
		from := len(fresh)
		fresh = t.wantedRecords(fresh, h)
		obsolete = t.takeRecords(obsolete, h, func(r record) bool {
			i := slices.IndexFunc(fresh[from:], func(w newRecord) bool { return w.encodedCount == r.encodedCount && w.part == r.part })
			if i >= 0 {
				fresh = slices.Delete(fresh, from+i, from+i+1)
			}
			return i < 0 && !t.hasBatch(t.parts.list[r.part].id)
		})
	}
	t.dropRecords(obsolete)
	t.scratch.obsolete = reuse(obsolete)
	t.storeFresh(fresh)
	l.dirty = reuse(l.dirty)
	l.records = shrunk(l.records, &l.peak)
}

// wantedRecords appends the records that represent the current counts of a hash, except those that are attached.
func (t *Translator) wantedRecords(dst []newRecord, h uint64) []newRecord {
	id := t.blocks.find(h)
	part, recorded := t.partOfCounts(node{h, id})
	dst = t.wantedDoubt(dst, h, recorded)
	if !recorded {
		return dst
	}
	add := func(c countRecord) {
		// An evicted piece keeps its place, because the store of another block may bring it back.
		if c.count > 0 || c.offset > 0 && c.tier == indexer.Device {
			dst = append(dst, newRecord{record: record{hash: h, encodedCount: c.encode(), part: part}})
		}
	}
	for tier, extra := range t.copies.extra {
		if id != 0 {
			add(countRecord{count: extra[h], tier: indexer.Tier(tier)})
		}
	}
	if y := t.hybrid; y != nil {
		for c := range y.cells.all(y.list(node{h, id})) {
			if c.record == 0 {
				add(y.countRecord(c))
			}
		}
		for _, p := range y.piecesOf[h] {
			for tier, count := range p.count {
				add(countRecord{
					count:    count,
					tier:     indexer.Tier(tier),
					pathOnly: y.pathOnly,
					group:    y.groups[p.group],
					offset:   p.offset,
					piece:    p.hash,
				})
			}
		}
	}
	return dst
}

// partOfCounts returns the partition in which the counts of a hash are recorded: that of its block, or its home if it
// is not mapped. ok is false if the counts are not to be recorded.
func (t *Translator) partOfCounts(n node) (part uint16, ok bool) {
	if n.id != 0 {
		return t.runOf(n.id).part, true
	}
	part, ok = t.persisted.home(n.hash)
	return part, ok && (t.recordsDoubts() || t.hasBatch(t.parts.list[part].id))
}

// takeRecords moves the detached records of a hash for which obsolete returns true to dst, and tries to attach
// the others.
func (t *Translator) takeRecords(dst []record, h uint64, obsolete func(record) bool) []record {
	l := t.persisted
	left := slices.DeleteFunc(l.records[h], func(r record) bool {
		if !obsolete(r) {
			return t.attachRecord(r.run, r.pos, t.cellOf(&r))
		}
		dst = append(dst, r)
		return true
	})
	if len(left) > 0 {
		l.records[h] = left
	} else {
		delete(l.records, h)
	}
	return dst
}

// dropRecords drops the records that takeRecords has returned, in as few ranges as possible.
func (t *Translator) dropRecords(records []record) {
	slices.SortFunc(records, func(a, b record) int { return cmp.Or(cmp.Compare(a.run, b.run), cmp.Compare(a.pos, b.pos)) })
	for _, r := range records {
		t.dropRecord(r.run, int(r.pos), r.blocks())
	}
	t.flushRanges()
}

// storeFresh stores new records in as few runs as possible. The records of one cache group keep the order of their
// blocks and stay together, so that an eviction drops them as one range.
func (t *Translator) storeFresh(fresh []newRecord) {
	for i := 1; i < len(fresh); i++ {
		if fresh[i].compare(&fresh[i-1].record) < 0 {
			slices.SortStableFunc(fresh, func(a, b newRecord) int { return a.compare(&b.record) })
			break
		}
	}
	for left := fresh; len(left) > 0; {
		n := 0
		blocks := 0
		for ; n < len(left) && blocks+left[n].blocks() <= maxRecordRun && left[n].part == left[0].part; n++ {
			blocks += left[n].blocks()
		}
		t.storeRecords(left[:n], blocks)
		left = left[n:]
	}
	clear(fresh) // the cells may be released
	t.scratch.records = reuseShared(fresh)
}

// compare orders records by partition, and then by group and tier.
func (r *record) compare(o *record) int {
	if r.part != o.part {
		return cmp.Compare(r.part, o.part)
	}
	return cmp.Compare(r.word>>8, o.word>>8)
}

// runFor returns the run for new records that take the given number of blocks: the partition's tail if they fit, or
// else a new run.
func (t *Translator) runFor(part uint16, blocks int) uint32 {
	l := t.persisted
	if run := l.tail(part); run != 0 && t.runs.at(run).length()+blocks <= maxRecordTail {
		return run
	}
	for len(l.tails) <= int(part) {
		l.tails = append(l.tails, 0)
	}
	l.tails[part] = t.runs.open(&t.parts, uint32(part), t.namespaces.hold(0))
	return l.tails[part]
}

// storeRecords stores records of one partition, which take that many blocks, in one run.
func (t *Translator) storeRecords(records []newRecord, blocks int) {
	run := t.runFor(records[0].part, blocks)
	rec := t.runs.at(run)
	start := rec.length()
	rec.extent += uint32(blocks)
	var parent indexer.Parent
	if start == 0 {
		parent.Anchor = indexer.LedgerAnchor
	}
	locals, engines := t.builder(uint32(rec.part)).Store(indexer.Device, rec.name(), uint32(start), parent, blocks)
	i := 0
	for k := range records {
		r := &records[k]
		engines[i] = r.hash
		locals[i] = r.hash*tagMul ^ r.word
		if r.format() == resizedFormat {
			engines[i+1] = r.piece
			locals[i+1] = r.piece*tagMul ^ r.shape
		}
		r.run = run
		r.pos = uint16(start + i)
		t.addRecord(&r.record, r.cell)
		i += r.blocks()
	}
}

// dropRecordsForClear drops all records before a clear of the device tier is sent. The owners keep records in that
// tier, so the clear would remove them without the translator's knowledge. End stores the records that are still valid
// again.
func (t *Translator) dropRecordsForClear(tier indexer.Tier) {
	l := t.persisted
	if l == nil || l.count == 0 || !tier.Mask().Has(indexer.Device) {
		return
	}
	var obsolete []record
	drop := func(h uint64) {
		obsolete = t.takeRecords(obsolete, h, func(r record) bool { return !t.hasBatch(t.parts.list[r.part].id) })
		l.touch(h)
	}
	for _, h := range slices.Sorted(maps.Keys(l.records)) { // frames must not depend on map order
		drop(h)
	}
	if l.attached > 0 {
		t.hybrid.eachMapped(func(n node) {
			if t.hybrid.hasState(n) {
				t.detachRecords(n)
				drop(n.hash)
			}
		})
	}
	t.dropRecords(obsolete)
}
