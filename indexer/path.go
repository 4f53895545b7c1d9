package indexer

import "slices"

// Path is the sequence of local hashes from the root of a tree to some position. It is a linked list of
// pieces that paths share, so the paths of all runs of a slot take no more memory than its blocks. A nil
// Path is the root. A Path is immutable.
type Path struct {
	above  *Path    // the preceding pieces; nil if this piece starts at the root
	blocks []uint64 // the last piece; never empty
	length int      // number of blocks in all pieces
}

// NewPath returns above extended by blocks. The caller must not modify blocks afterwards.
func NewPath(above *Path, blocks []uint64) *Path {
	if len(blocks) == 0 {
		return above
	}
	return &Path{above, blocks, above.Len() + len(blocks)}
}

// Len returns the number of blocks.
func (p *Path) Len() int {
	if p == nil {
		return 0
	}
	return p.length
}

// Piece returns the last piece of the path and the path above that piece. p must not be nil.
func (p *Path) Piece() (above *Path, blocks []uint64) { return p.above, p.blocks }

// First returns the first block. p must not be nil.
func (p *Path) First() uint64 {
	for p.above != nil {
		p = p.above
	}
	return p.blocks[0]
}

// Cut returns the first n blocks.
func (p *Path) Cut(n int) *Path {
	for p != nil && p.above.Len() >= n {
		p = p.above
	}
	if p == nil || p.length == n {
		return p
	}
	return &Path{p.above, p.blocks[:n-p.above.Len()], n}
}

// Last returns the last n blocks. The result may alias the path's memory.
func (p *Path) Last(n int) []uint64 {
	if p == nil || n <= len(p.blocks) {
		if n == 0 {
			return nil
		}
		return p.blocks[len(p.blocks)-n:]
	}
	out := make([]uint64, n)
	for left := n; left > 0; p = p.above {
		k := min(left, len(p.blocks))
		copy(out[left-k:], p.blocks[len(p.blocks)-k:])
		left -= k
	}
	return out
}

// All returns all blocks in a new slice.
func (p *Path) All() []uint64 { return slices.Clone(p.Last(p.Len())) }

// Equal reports whether two paths have the same blocks. It skips pieces that they share.
func (p *Path) Equal(q *Path) bool {
	if p.Len() != q.Len() {
		return false
	}
	var a, b []uint64 // the parts of the current pieces that are not yet compared
	for left := p.Len(); left > 0; {
		if len(a) == 0 {
			a, p = p.blocks, p.above
		}
		if len(b) == 0 {
			b, q = q.blocks, q.above
		}
		n := min(len(a), len(b))
		x, y := a[len(a)-n:], b[len(b)-n:]
		if &x[0] != &y[0] && !slices.Equal(x, y) {
			return false
		}
		a, b, left = a[:len(a)-n], b[:len(b)-n], left-n
		if len(a) == 0 && len(b) == 0 && p == q {
			return true
		}
	}
	return true
}
