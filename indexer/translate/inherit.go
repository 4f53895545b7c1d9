package translate

import (
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Inherited is an owner's dump of the slot's replica in one partition.
type Inherited struct {
	Partition indexer.PartitionID
	// Cursor is the replica's applied position: Extents reflects every batch up to it, and no later one.
	Cursor  uint64
	Extents []indexer.Extent // the result of indexer.Index.Dump
}

// Orphaned returns the batch that stored the oldest orphan. Dumps do not contain orphans, so an heir
// recovers them only if the replay starts at that batch or earlier.
func (t *Translator) Orphaned() (batch uint64, ok bool) { return t.orphans.oldest() }

// ErrInherit is wrapped by errors of Inherit.
var ErrInherit = errors.New("cannot be inherited")

// Sound returns false once a hash is tainted. Dumps do not record taint, so an heir would credit blocks that
// rule N2 excludes.
func (t *Translator) Sound() bool { return len(t.taint) == 0 && !t.refused }

// Inherit initializes an empty translator from the dumps of the slot's replicas. parts must include every
// partition that has a replica. A missing partition is treated as having the highest cursor. The caller
// then replays the batches from the lowest cursor on, and each batch is skipped for the partitions that
// have already applied it (rule T4). Inherit returns the number of blocks, and how many of them are loose,
// that is, have an unknown path tag. After an error, the translator can only be closed. Inherit does not use
// Config.Scratch, so it may run on another goroutine than the later calls.
//
// Each run can be rebuilt independently, because its indexer.Mark holds its namespace
// and the path tag of its parent. The tags of its blocks are computed from the preceding hashes, but a dump
// lacks the hashes of dead names. All blocks after a run's first dead name are therefore loose, as are all
// blocks of a run without a mark.
func (t *Translator) Inherit(parts []Inherited) (blocks, loose int, err error) {
	if t.open || t.blocks.len() > 0 || t.heir != nil {
		return 0, 0, fmt.Errorf("%w: the translator is in use", ErrInherit)
	}
	if len(parts) > maxParts {
		return 0, 0, fmt.Errorf("%w: %d partitions", ErrInherit, len(parts))
	}
	defer t.useScratch(t.scratch)
	t.useScratch(&Scratch{kernel: t.scratch.kernel, minIDBits: t.scratch.minIDBits})
	t.sizeFor(parts)
	h := &heir{cursors: make(map[indexer.PartitionID]uint64, len(parts))}
	for i := range parts {
		p := &parts[i]
		if _, again := h.cursors[p.Partition]; again {
			return 0, 0, fmt.Errorf("%w: partition %d comes twice", ErrInherit, p.Partition)
		}
		h.cursors[p.Partition] = p.Cursor
		h.last = max(h.last, p.Cursor)
		if err := t.inheritPart(p); err != nil {
			return 0, 0, fmt.Errorf("partition %d: %w", p.Partition, err)
		}
	}
	t.linkInherited(parts)
	if err := t.inheritPersisted(parts); err != nil {
		return 0, 0, err
	}
	if err := t.checkInherited(parts); err != nil {
		return 0, 0, fmt.Errorf("%w: %w", ErrInherit, err)
	}
	t.heir = h
	t.stats.Inherited = uint64(t.blocks.len())
	return t.blocks.len(), len(t.loose), nil
}

func (t *Translator) useScratch(s *Scratch) {
	t.scratch = s
	t.blocks.scratch = s
}

// sizeFor allocates the hash table once for all dumped blocks. Growing it by doubling would take longer, and leave it
// up to twice as large.
func (t *Translator) sizeFor(parts []Inherited) {
	n := 0
	for _, p := range parts {
		for i := range p.Extents {
			n += len(p.Extents[i].Engines)
		}
	}
	if n > 0 {
		t.blocks.rebuild(min(n, maxHeld), shrinkLoad)
	}
}

// maxRunGap limits the work of recycling the unused run numbers below the highest inherited one. They are
// recycled only if the highest number is at most four times the number of live runs plus maxRunGap.
const maxRunGap = 1 << 16

// inheritPart maps the runs of one partition's dump. The run numbers that the dump does not use become available for
// new runs.
func (t *Translator) inheritPart(p *Inherited) error {
	extents := p.Extents
	if len(extents) == 0 {
		return nil
	}
	part := t.parts.index(p.Partition)
	top := indexer.Run(0)
	used := map[indexer.Run]bool{}
	for run := range byRun(extents) {
		number := run[0].Run
		if used[number] {
			return fmt.Errorf("%w: run %d in two pieces", ErrInherit, number)
		}
		used[number] = true
		top = max(top, number)
		if slices.ContainsFunc(run, func(s indexer.Extent) bool { return s.Anchor != run[0].Anchor }) {
			return fmt.Errorf("%w: run %d has two anchors", ErrInherit, number)
		}
		if err := t.inheritRun(part, run); err != nil {
			return fmt.Errorf("%w: run %d: %w", ErrInherit, number, err)
		}
	}
	rec := &t.parts.list[part]
	rec.wires = uint32(top) + 1
	if int(top) > 4*len(used)+maxRunGap {
		return nil
	}
	for number := indexer.Run(0); number < top; number++ {
		if !used[number] { // no owner has this run any more (rule N4)
			t.runs.recycle(&t.parts, t.runs.make(runRecord{wire: uint32(number), part: uint16(part)}))
		}
	}
	return nil
}

// byRun yields the consecutive extents of each run.
func byRun(extents []indexer.Extent) iter.Seq[[]indexer.Extent] {
	return func(yield func([]indexer.Extent) bool) {
		for left := extents; len(left) > 0; {
			n := 1
			for n < len(left) && left[n].Run == left[0].Run {
				n++
			}
			if !yield(left[:n]) {
				return
			}
			left = left[n:]
		}
	}
}

// inheritRun maps the names of one run. of holds all its extents, in order.
func (t *Translator) inheritRun(part uint32, of []indexer.Extent) error {
	if of[0].Anchor == indexer.LedgerAnchor {
		return nil // see inheritPersisted
	}
	mark := of[0].Mark
	first := indexer.NewPath(of[0].Path, of[0].Locals)
	if first == nil || t.cfg.Partition(first.First()) != t.parts.list[part].id {
		return errors.New("lies in another partition")
	}
	ns := t.namespaces.hold(t.namespaces.internKey(namespaceKey{mark.Note[0], mark.Note[1]}))
	if mark.Note[1] != t.namespaces.note(0)[1] {
		t.keyed.all |= keyedBySalt // a dump lacks the tokens needed to identify the salted roots
	}
	b := inheritedRun{
		run:   t.runs.make(runRecord{wire: uint32(of[0].Run), part: uint16(part), ns: ns, extent: indexer.MaxRunLength}),
		tag:   mark.Tag,
		known: mark.Set,
	}
	b.rec = t.runs.at(b.run)
	b.rec.hasParent = !of[0].Parent.Root
	b.rec.parent = of[0].Parent.Engine
	if st := &of[0]; mark.Note[0] != 0 && st.Parent.Root && len(st.Engines) > 0 {
		t.noteAdapterRoot(first.First(), st.Engines[0])
	}
	t.parts.list[part].runs++
	t.runs.live++
	end := 0 // end of the previous extent
	for i := range of {
		st := &of[i]
		n := len(st.Engines)
		validTiers := st.Tiers != 0 && st.Tiers < 1<<indexer.NumTiers
		switch {
		case !liesWithin(st, end, indexer.MaxRunLength) || !validTiers || st.Mark != mark:
			return fmt.Errorf("stretch of %d names at %d", n, st.Start)
		case t.blocks.len()+n > maxHeld:
			return errors.New("too many blocks")
		}
		b.known = b.known && int(st.Start) == end
		end = int(st.Start) + n
		if !t.inheritNames(&b, st) {
			return errors.New("an engine hash has two names")
		}
	}
	return nil
}

// liesWithin reports whether an extent has blocks, each with both hashes, and only at the positions [from, to).
func liesWithin(st *indexer.Extent, from, to int) bool {
	n := len(st.Engines)
	if n == 0 || n != len(st.Locals) {
		return false
	}
	return int(st.Start) >= from && int(st.Start)+n <= to
}

// inheritedRun is the state of a run while Inherit rebuilds it. The run gets the maximum length so that no
// store extends it, because the number of dead names after its last live one is unknown.
type inheritedRun struct {
	run   uint32     // index in runTable
	rec   *runRecord // the record at that index
	unit  uint32     // the unit being written
	base  int        // 1 + position of that unit's first block; 0 = no unit yet
	tag   uint16     // tag of the path before the next block
	known bool       // tag is valid
}

// inheritNames maps the names of one extent. It returns false if a hash is already mapped.
func (t *Translator) inheritNames(b *inheritedRun, st *indexer.Extent) bool {
	m := &t.blocks
	pos := int(st.Start)
	for hashes := range slices.Chunk(st.Engines, removeBatch) {
		m.reserve(len(hashes))
		m.reserveUnits(len(hashes)/4 + 2)
		blocks := t.scratch.probes(len(hashes))
		for i, h := range hashes {
			off := uint32(pos & 3)
			if base := pos&^3 + 1; b.base != base {
				b.unit = m.allocUnit()
				b.base = base
				*m.unit(b.unit) = [unitWords]uint64{packUnit(b.run, pos, b.tag)}
				b.rec.extent += oneUnit
			}
			id := b.unit<<2 | off
			blocks[i].id = id
			m.unit(b.unit)[1+off] = h
			for tiers := st.Tiers; tiers != 0; tiers &= tiers - 1 {
				m.setTier(id, lowest(tiers))
				t.stats.Held[lowest(tiers)]++
			}
			b.tag = mixTag(b.tag, h)
			if !b.known {
				t.markLoose(h)
			}
			pos++
		}
		if !m.enter(hashes, blocks) {
			return false
		}
	}
	return true
}

// checkInherited checks the conditions on dumps that involve more than one run.
func (t *Translator) checkInherited(parts []Inherited) error {
	notHybrid := func(s indexer.Extent) bool {
		return s.Anchor != indexer.HybridAnchor && s.Anchor != indexer.LedgerAnchor
	}
	for _, p := range parts {
		if t.hybrid != nil && slices.ContainsFunc(p.Extents, notHybrid) {
			return errors.New("it holds blocks of both a hybrid and a full-attention model")
		}
	}
	if t.persisted == nil {
		return nil
	}
	if err := t.checkRecords(); err != nil {
		return err
	}
	t.persisted.dirty = nil
	return nil
}
