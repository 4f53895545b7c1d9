package tree

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// dump is the working state of one Lane.Dump call.
type dump struct {
	stretches []indexer.Stretch       // the result
	named     map[ref][]piece         // the slot's live names, by chain
	contents  map[ref][]uint64        // local hashes by chain, copied once
	paths     map[place]*indexer.Path // paths already built, which stretches share
}

// Dump returns the live names that a slot holds in a partition. Only the goroutine that applies frames may
// call it. The result does not refer to the lane's memory.
func (l *Lane) Dump(g indexer.GroupID, p indexer.PartitionID, s indexer.Slot) []indexer.Stretch {
	t := l.trees[treeKey{uint32(g), uint32(p)}]
	if t == nil || int(s) >= len(t.replicas) || t.replicas[s] == 0 {
		return nil
	}
	c := l.replicaOf(t, uint32(s))
	d := dump{named: map[ref][]piece{}, contents: map[ref][]uint64{}, paths: map[place]*indexer.Path{}}
	l.eachRun(c, func(_ uint32, p *piece) {
		for _, q := range l.pieces(p) {
			d.named[q.chain()] = append(d.named[q.chain()], q)
		}
	})
	l.eachRun(c, func(run uint32, p *piece) { l.dumpRun(&d, run, l.getMark(c, run), l.pieces(p)) })
	return d.stretches
}

// eachRun calls f for the runs with live names, in order.
func (l *Lane) eachRun(c *replicaRecord, f func(run uint32, p *piece)) {
	for k := range hi(c[1]) {
		if *l.arena.word(ref(c[1]), int(k)) == 0 {
			continue
		}
		for i := range uint32(chunkRuns) {
			if p := l.findRun(c, k*chunkRuns+i); p != nil {
				f(k*chunkRuns+i, p)
			}
		}
	}
}

// dumpRun appends the stretches of one run. It builds only the path to the run's last name, because the paths to
// all other names are prefixes of it.
func (l *Lane) dumpRun(d *dump, run uint32, mark indexer.Mark, pieces []piece) {
	last := pieces[len(pieces)-1]
	path, anchor := l.pathTo(d, place{last.chain(), last.off() + last.n()})
	above, own := path.Cut(path.Len()-int(last.end())), path.Last(int(last.end()))
	var before piece
	for i := 0; i < len(pieces); {
		p := pieces[i]
		from, to := p.pos(), p.end()
		engines := slices.Clone(l.engineHashes(p))
		j := i + 1
		for j < len(pieces) && pieces[j].pos() == to && pieces[j].tiers() == p.tiers() {
			engines = append(engines, l.engineHashes(pieces[j])...)
			to = pieces[j].end()
			j++
		}
		st := indexer.Stretch{
			Run: indexer.Run(run), Start: p.pos(), Tiers: p.tiers(), Anchor: anchor,
			Path: indexer.NewPath(above, own[:from:from]), Locals: own[from:to:to], Engines: engines, Mark: mark,
		}
		switch {
		case st.Path == nil:
			st.Parent.Root = true
		case i > 0 && before.end() == p.pos():
			e := l.engineHashes(before)
			st.Parent.Engine = e[len(e)-1]
		default:
			st.Parent.Engine = l.engineAbove(d, place{p.chain(), p.off()})
		}
		d.stretches = append(d.stretches, st)
		before, i = pieces[j-1], j
	}
}

// pathTo returns the local hashes from the root to a place, and the root's anchor. Paths share their common
// prefixes and the copied content of their chains.
func (l *Lane) pathTo(d *dump, at place) (path *indexer.Path, anchor uint64) {
	var down []place
	for p := at; ; {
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
	for i := len(down) - 1; i >= 0; i-- {
		p := down[i]
		next := d.paths[p]
		if next == nil {
			next = indexer.NewPath(path, l.contentOf(d, p.chain)[:p.off])
			d.paths[p] = next
		}
		path = next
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
	}
	return w
}

// engineAbove returns the engine hash of the block before a place, which must not be the root. It prefers the
// hash of the slot's live name on that block. Without one, it returns the hash of the slot that first stored
// the block.
func (l *Lane) engineAbove(d *dump, at place) uint64 {
	h := l.arena.header(at.chain)
	for at.off == 0 {
		at = place{h.parent(), h.fork()}
		h = l.arena.header(at.chain)
	}
	for _, q := range d.named[at.chain] {
		if at.off > q.off() && at.off <= q.off()+q.n() {
			return l.engineHashes(q)[at.off-1-q.off()]
		}
	}
	return *l.arena.word(h.content(), int(h.capacity()+at.off-1))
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
