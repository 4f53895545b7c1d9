package tree

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// A chain stores one engine hash per block, which serves all holders that agree with it. Names with different
// hashes get their own column. Pieces that are split from one piece share its column, which is reference counted
// and private to the lane:
//
//	0  first position in the run (16) | capacity (16) | referencing pieces (32)
//	1  engine hashes[capacity]
//
// engineRef is one reference in word 0.
const engineRef = 1 << 32

func columnUnits(capacity uint32) uint32 { return (1 + capacity + 1) / 2 }

// engineColumn returns the words of a column, including word 0, without copying.
func (l *Lane) engineColumn(r ref) []uint64 {
	capacity := uint32(uint16(*l.arena.word(r, 0) >> 16))
	return l.arena.words(r, int(capacity)+1)
}

// ownEngines stores the engine hashes of names that are about to be appended to the run at pos. It reuses or
// grows the column of the run's last piece if it can. Otherwise it returns a fresh column with one reference.
func (l *Lane) ownEngines(p *piece, pos uint32, engines []uint64) (column ref, fresh bool) {
	n := uint32(len(engines))
	if p[1] != 0 {
		all := l.pieces(p)
		last := all[len(all)-1]
		if r := last.engines(); r != 0 && last.end() == pos {
			w := l.engineColumn(r)
			base, capacity := uint32(uint16(w[0])), uint32(len(w)-1)
			if at := pos - base; at+n <= capacity {
				copy(w[1+at:], engines)
				return r, false
			}
			// Grow the column by half, so that single-block stores do not each create one.
			if hi(w[0]) == 1 && pos-base+n <= maxChain {
				next := l.newColumn(base, (pos-base+n)*3/2)
				copy(l.engineColumn(next)[1:], w[1:1+pos-base])
				copy(l.engineColumn(next)[1+pos-base:], engines)
				l.arena.release(r, columnUnits(capacity), forEngines)
				all[len(all)-1][1] = last[1]&0xffffffff | uint64(next)<<32
				return next, false
			}
		}
	}
	r := l.newColumn(pos, n)
	copy(l.engineColumn(r)[1:], engines)
	return r, true
}

func (l *Lane) newColumn(base, capacity uint32) ref {
	units := roundUp(columnUnits(capacity))
	r := l.arena.alloc(units, forEngines)
	*l.arena.word(r, 0) = uint64(base) | uint64(min(units*2-1, 0xffff))<<16 | engineRef
	return r
}

// useEngines adds (more) or removes a reference to the piece's column, if it has one. Removing the last
// reference frees the column.
func (l *Lane) useEngines(p piece, more bool) {
	r := p.engines()
	if r == 0 {
		return
	}
	w := l.engineColumn(r)
	if more {
		w[0] += engineRef
		return
	}
	if w[0] -= engineRef; hi(w[0]) == 0 {
		l.arena.release(r, columnUnits(uint32(len(w)-1)), forEngines)
	}
}

// appendEngines appends the engine hashes of a run's piece, or its names if the lane omits those hashes.
func (l *Lane) appendEngines(dst []uint64, t treeKey, run uint32, p piece) []uint64 {
	if l.cfg.OmitEngines {
		dst = slices.Grow(dst, int(p.n()))
		first := indexer.NameOf(indexer.PartitionID(t.partition), indexer.Run(run), p.pos())
		for i := range uint64(p.n()) {
			dst = append(dst, uint64(first)+i)
		}
		return dst
	}
	if r := p.engines(); r != 0 {
		w := l.engineColumn(r)
		at := 1 + p.pos() - uint32(uint16(w[0]))
		return append(dst, w[at:at+p.n()]...)
	}
	h := l.arena.header(p.chain())
	_, engines := l.columns(h.content(), h.capacity())
	return append(dst, engines[p.off():][:p.n()]...)
}
