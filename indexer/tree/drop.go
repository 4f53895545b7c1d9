package tree

import (
	"fmt"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// changeRange applies one range of a drop or claim: it removes a tier from those names, or adds one to them.
func (l *Lane) changeRange(t *tree, c *replicaRecord, kind indexer.OpKind, tier indexer.Tier, r indexer.Range) error {
	run, from := uint32(r.Run()), uint32(r.From())
	to := from + uint32(r.Len())
	p := l.findRun(c, run)
	if p == nil {
		return fmt.Errorf("run %d: %w", run, indexer.ErrUnknownName)
	}
	isDrop := kind == indexer.OpDrop
	all := l.pieces(p)
	first := pieceAt(all, from)
	end := first
	for pos := from; pos < to; end++ {
		if end == len(all) || all[end].pos() > pos || all[end].tiers().Has(tier) != isDrop {
			return fmt.Errorf("positions %d to %d of run %d, tier %v: %w", from, to-1, run, tier, indexer.ErrUnknownName)
		}
		pos = all[end].end()
	}
	if isDrop && end == first+1 {
		l.dropInPiece(t, c, run, p, first, tier, from, to)
		return nil
	}
	// Update the coverage piece by piece, and build replacements for only the affected pieces.
	parts := l.parts[:0]
	for _, q := range all[first:end] {
		f, e := max(from, q.pos()), min(to, q.end())
		off := q.off() + f - q.pos()
		if isDrop {
			l.logEviction(c, q.chain(), off, e-f)
			l.uncover(c, q.chain(), tier, off, off+e-f)
		} else {
			l.coverRange(c, q.chain(), tier, off, e-f, l.arena.header(q.chain()).length())
		}
		if q.pos() < f {
			parts = l.putPiece(parts, q.part(q.pos(), f))
		}
		if m := q.tiers() ^ tier.Mask(); m != 0 {
			parts = l.putPiece(parts, q.part(f, e).withTiers(m))
		}
		if e < q.end() {
			parts = l.putPiece(parts, q.part(e, q.end()))
		}
	}
	l.parts = parts
	l.splice(c, run, p, first, end, parts)
	return nil
}

// splice replaces the pieces [from, to) of a run by parts. It works in place if the list has a suitable
// capacity, so that an event with many single-block ranges does not rebuild the whole list for each.
func (l *Lane) splice(c *replicaRecord, run uint32, p *piece, from, to int, parts []piece) {
	all := l.pieces(p)
	if len(parts) > 0 {
		if from > 0 && joins(all[from-1], parts[0]) {
			from--
			parts[0] = joined(all[from], parts[0])
		}
		if last := len(parts) - 1; to < len(all) && joins(parts[last], all[to]) {
			parts[last] = joined(parts[last], all[to])
			to++
		}
	}
	n, capacity := len(all)-(to-from)+len(parts), int(hi(p[0]))
	if !p.isList() || n < 2 || n > capacity || capacity > 4 && n <= capacity/4 {
		out := append(append(append(l.scratch[:0], all[:from]...), parts...), all[to:]...)
		l.scratch = out
		l.replacePieces(c, run, p, out)
		return
	}
	// Add the new references to engine hash columns before removing the old ones, so that no shared column is
	// freed.
	for _, q := range parts {
		l.useEngines(q, true)
	}
	for _, q := range all[from:to] {
		l.useEngines(q, false)
	}
	full := unsafe.Slice((*piece)(l.arena.at(p.engines())), max(n, len(all)))
	copy(full[from+len(parts):n], all[to:])
	copy(full[from:], parts)
	p[0] = pack(uint32(n), uint32(capacity))
}

// putPiece appends q to out, or merges it into the last piece if it continues that one.
func (l *Lane) putPiece(out []piece, q piece) []piece {
	if n := len(out); n > 0 && joins(out[n-1], q) {
		out[n-1] = joined(out[n-1], q)
		return out
	}
	return append(out, q)
}

// replacePieces replaces all pieces of a run by out. It deletes the run if out is empty.
func (l *Lane) replacePieces(c *replicaRecord, run uint32, p *piece, out []piece) {
	for _, q := range out {
		l.useEngines(q, true)
	}
	for _, q := range l.pieces(p) {
		l.useEngines(q, false)
	}
	if len(out) == 0 {
		l.freeList(p)
		l.dropRun(c, run)
		return
	}
	l.setPieces(p, out)
}

// dropInPiece is the fast path for a drop within piece i, which is the common case for evictions.
func (l *Lane) dropInPiece(t *tree, c *replicaRecord, run uint32, p *piece, i int, tier indexer.Tier, from, to uint32) {
	all := l.pieces(p)
	q := all[i]
	off := q.off() + from - q.pos()
	l.logEviction(c, q.chain(), off, to-from)
	l.uncover(c, q.chain(), tier, off, off+to-from)
	if m := q.tiers() &^ tier.Mask(); m == 0 {
		switch {
		case from > q.pos() && to == q.end():
			all[i] = q.part(q.pos(), from)
			return
		case from == q.pos() && to < q.end():
			all[i] = q.part(to, q.end())
			return
		case from == q.pos() && len(all) == 1:
			l.useEngines(q, false)
			l.freeList(p)
			l.dropRun(c, run)
			return
		}
	}
	parts := l.parts[:0]
	if q.pos() < from {
		parts = append(parts, q.part(q.pos(), from))
	}
	if m := q.tiers() &^ tier.Mask(); m != 0 {
		parts = append(parts, q.part(from, to).withTiers(m))
	}
	if to < q.end() {
		parts = append(parts, q.part(to, q.end()))
	}
	l.parts = parts
	l.splice(c, run, p, i, i+1, parts)
}
