package tree

import (
	"cmp"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// dump copies a replica as it was at one moment, a few runs at a time. A run that an operation is about to change is
// copied first. Every run that is still to be copied has therefore been unchanged, and so have the chains above it,
// which keeps the cached contents and paths valid.
//
// It belongs to the lane's goroutine until it has ended.
type dump struct {
	tree       *tree
	slot       uint32
	blocks     int             // that the replica held; immutable
	next, stop uint32          // the run numbers that are still to be visited
	early      map[uint32]bool // those among them that were copied early, or did not exist
	work       int             // since the current step began; see dumpStep

	extents  []indexer.Extent
	names    []dumpedNames
	parents  []dumpedParent
	contents map[ref][]uint64     // local hashes by chain, copied once
	paths    map[place]dumpedPath // paths already built, which extents share
}

// dumpedNames holds the engine hashes of one piece.
type dumpedNames struct {
	first   place
	run     uint32
	engines []uint64
}

// dumpedParent is the block before an extent, if that block has no name in the extent's own run.
type dumpedParent struct {
	block  place
	extent int
}

type dumpedPath struct {
	path   *indexer.Path
	anchor uint64
}

// pieceWork is the fixed cost of a piece or a chain, in the unit of dumpStep.
const pieceWork = 64

// Dump returns the live names that a slot holds in a partition. Only the goroutine that applies frames may
// call it. The result does not refer to the lane's memory.
func (l *Lane) Dump(g indexer.GroupID, p indexer.PartitionID, s indexer.Slot) []indexer.Extent {
	d := l.beginDump(g, p, s)
	if d != nil {
		l.advanceDump(d, math.MaxInt)
	}
	return d.result()
}

// beginDump returns nil if there is no such replica.
func (l *Lane) beginDump(g indexer.GroupID, p indexer.PartitionID, s indexer.Slot) *dump {
	t := l.trees[treeKey{uint32(g), uint32(p)}]
	if t == nil || int(s) >= len(t.replicas) || t.replicas[s] == 0 {
		return nil
	}
	d := &dump{
		tree: t, slot: uint32(s), blocks: int(t.heldBy[s]), stop: hi(l.replicaOf(t, uint32(s))[1]) * chunkRuns,
		early: map[uint32]bool{}, contents: map[ref][]uint64{}, paths: map[place]dumpedPath{},
	}
	t.dumps = append(t.dumps, d)
	return d
}

// advanceDump copies runs until it has done the given work, and reports whether the dump has ended.
func (l *Lane) advanceDump(d *dump, work int) bool {
	for d.work = 0; d.next < d.stop; d.next++ {
		if d.work >= work {
			return false
		}
		l.copyRun(d, d.next)
	}
	d.end()
	return true
}

func (d *dump) end() {
	if d != nil {
		d.tree.dumps = slices.DeleteFunc(d.tree.dumps, func(o *dump) bool { return o == d })
	}
}

func (l *Lane) copyRun(d *dump, run uint32) {
	d.work++
	c := l.replicaOf(d.tree, d.slot)
	if p := l.findRun(c, run); p != nil && !d.early[run] {
		l.dumpRun(d, run, l.getMark(c, run), l.pieces(p))
	}
}

// preserve gives the replica's dumps the runs that an operation is about to change. A clear calls finishDumps.
func (l *Lane) preserve(t *tree, slot uint32, op *indexer.Op) {
	for _, d := range t.dumps {
		switch {
		case d.slot != slot || op.Kind == indexer.OpClear:
		case op.Kind == indexer.OpStore:
			l.copyEarly(d, uint32(op.Run))
		default:
			for i := range op.NumRanges() {
				l.copyEarly(d, uint32(op.Range(i).Run()))
			}
		}
	}
}

func (l *Lane) copyEarly(d *dump, run uint32) {
	if d.next <= run && run < d.stop {
		l.copyRun(d, run)
		d.early[run] = true
	}
}

func (l *Lane) finishDumps(t *tree, slot uint32) {
	for _, d := range slices.Clone(t.dumps) {
		if d.slot == slot {
			l.advanceDump(d, math.MaxInt)
		}
	}
}

// result returns the extents of a dump that has ended, in the order of their runs. It does not use the lane.
func (d *dump) result() []indexer.Extent {
	if d == nil {
		return nil
	}
	d.nameParents()
	if len(d.early) > 0 {
		slices.SortFunc(d.extents, func(a, b indexer.Extent) int {
			return cmp.Or(cmp.Compare(a.Run, b.Run), cmp.Compare(a.Start, b.Start))
		})
	}
	return d.extents
}

// nameParents gives each parent the engine hash of the slot's live name on it, from the lowest run that has one.
// The others keep the hash of the slot that first stored the block.
func (d *dump) nameParents() {
	compare := func(p dumpedParent, at place) int {
		return cmp.Or(cmp.Compare(p.block.chain, at.chain), cmp.Compare(p.block.off, at.off))
	}
	slices.SortFunc(d.parents, func(a, b dumpedParent) int { return compare(a, b.block) })
	slices.SortFunc(d.names, func(a, b dumpedNames) int { return cmp.Compare(a.run, b.run) })
	for _, n := range slices.Backward(d.names) {
		from, _ := slices.BinarySearchFunc(d.parents, n.first, compare)
		for _, p := range d.parents[from:] {
			i := int(p.block.off - n.first.off)
			if p.block.chain != n.first.chain || i >= len(n.engines) {
				break
			}
			d.extents[p.extent].Parent.Engine = n.engines[i]
		}
	}
}

// dumpRun appends the extents of one run. It builds only the path to the run's last name, because the paths to
// all other names are prefixes of it.
func (l *Lane) dumpRun(d *dump, run uint32, mark indexer.Mark, pieces []piece) {
	last := pieces[len(pieces)-1]
	path, anchor := l.pathTo(d, place{last.chain(), last.off() + last.n()})
	above, own := path.Cut(path.Len()-int(last.end())), path.Last(int(last.end()))
	var before piece
	for i := 0; i < len(pieces); {
		p := pieces[i]
		from, to := p.pos(), p.end()
		engines := l.appendEngines(nil, d.tree.key, run, p)
		j := i + 1
		for j < len(pieces) && pieces[j].pos() == to && pieces[j].tiers() == p.tiers() {
			engines = l.appendEngines(engines, d.tree.key, run, pieces[j])
			to = pieces[j].end()
			j++
		}
		for _, q := range pieces[i:j] {
			d.names = append(d.names, dumpedNames{place{q.chain(), q.off()}, run, engines[q.pos()-from : q.end()-from]})
			d.work += pieceWork + int(q.n())
		}
		st := indexer.Extent{
			Run: indexer.Run(run), Start: p.pos(), Tiers: p.tiers(), Anchor: anchor,
			Path: indexer.NewPath(above, own[:from:from]), Locals: own[from:to:to], Engines: engines, Mark: mark,
		}
		switch {
		case st.Path == nil:
			st.Parent.Root = true
		case i > 0 && before.end() == p.pos():
			e := d.extents[len(d.extents)-1].Engines
			st.Parent.Engine = e[len(e)-1]
		default:
			st.Parent.Engine = l.engineAbove(d, place{p.chain(), p.off()})
		}
		d.extents = append(d.extents, st)
		before, i = pieces[j-1], j
	}
}

// pathTo returns the local hashes from the root to a place, and the root's anchor. Paths share their common
// prefixes and the copied content of their chains.
func (l *Lane) pathTo(d *dump, at place) (path *indexer.Path, anchor uint64) {
	var down []place
	for p := at; ; {
		if known, ok := d.paths[p]; ok {
			path, anchor = known.path, known.anchor
			break
		}
		h := l.arena.header(p.chain)
		if h.isRoot() {
			anchor = h[hCuts+1]
			break
		}
		if p.off > 0 {
			down = append(down, p)
		}
		p = place{h.parent(), h.fork()}
	}
	for _, p := range slices.Backward(down) {
		path = indexer.NewPath(path, l.contentOf(d, p.chain)[:p.off])
		d.paths[p] = dumpedPath{path, anchor}
	}
	return path, anchor
}

// contentOf returns a copy of the local hashes of a chain.
func (l *Lane) contentOf(d *dump, c ref) []uint64 {
	w := d.contents[c]
	if w == nil {
		h := l.arena.header(c)
		w = slices.Clone(l.arena.words(h.content(), int(h.length())))
		d.contents[c] = w
		d.work += pieceWork + len(w)
	}
	return w
}

// engineAbove returns the chain's engine hash for the block before the next extent, which begins at a place below
// the root. It records that block for nameParents.
func (l *Lane) engineAbove(d *dump, at place) uint64 {
	h := l.arena.header(at.chain)
	for at.off == 0 {
		at = place{h.parent(), h.fork()}
		h = l.arena.header(at.chain)
	}
	d.parents = append(d.parents, dumpedParent{place{at.chain, at.off - 1}, len(d.extents)})
	if l.cfg.OmitEngines {
		return uint64(indexer.NoName)
	}
	_, engines := l.columns(h.content(), h.capacity())
	return engines[at.off-1]
}

// Stats returns the lane's counters. Only the goroutine that applies frames may call it.
func (l *Lane) Stats() indexer.Stats {
	s := indexer.Stats{
		Held: l.held, Distinct: l.distinct, Stored: l.stored, Chains: l.chains, Slots: l.replicas,
		Frames: l.frames, Faults: l.faults,
		Bytes:    make(map[string]uint64, numPurposes),
		Reserved: l.arena.reserved(), Limbo: l.limbo.bytes, Revoked: l.revoked,
	}
	if l.arena.base == nil {
		s.Reserved = 0
	}
	for p, n := range l.arena.live {
		s.Bytes[purposeNames[p]] = n
	}
	return s
}

// heldBlocks returns the number of blocks held, summed over all slots and tiers.
func (l *Lane) heldBlocks() (n uint64) {
	for _, h := range l.held {
		n += h
	}
	return n
}

func (l *Lane) partitionBlocks(blocks []uint64) {
	for _, t := range l.treeList {
		if t != nil && int(t.key.partition) < len(blocks) {
			blocks[t.key.partition] += t.held
		}
	}
}
