package wire

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// runPath locates a dumped run in its tree. above is the path to its parent, and own holds the run's local
// hashes up to its last live name, in one contiguous slice.
type runPath struct {
	anchor uint64
	above  *indexer.Path
	own    []uint64
}

func (p *runPath) all() *indexer.Path { return indexer.NewPath(p.above, p.own) }

// pathOf returns the path of a run, given the extents of that run.
func pathOf(of []indexer.Extent) runPath {
	last := &of[len(of)-1]
	start := min(int(last.Start), last.Path.Len())
	return runPath{last.Anchor, last.Path.Cut(last.Path.Len() - start), indexer.NewPath(last.Path, last.Locals).Last(start + len(last.Locals))}
}

// nextRun returns the number of leading extents that belong to the same run.
func nextRun(extents []indexer.Extent) int {
	n := 1
	for n < len(extents) && extents[n].Run == extents[0].Run {
		n++
	}
	return n
}

// landmarkStride is the distance between landmarks, in blocks. A map entry for every block
// would be most of the cost of a snapshot.
const landmarkStride = 32

// pathIndex finds, for each prefix of the added paths, the first path that had it. Only landmarks are in the
// map: the first and the last new block of a path, and every landmarkStride-th depth. Between landmarks, a
// prefix belongs to the same path as the next shorter prefix.
type pathIndex struct {
	paths  []*indexer.Path    // in the order of add
	at     map[uint64]place   // landmarks, by fingerprint of the prefix
	pieces map[piece][]uint64 // cache for the method fingerprints
}

// place is a prefix: the first depth blocks of pathIndex.paths[path].
type place struct{ path, depth uint32 }

// piece identifies a piece of an indexer.Path by the address of its first block. Longer and shorter slices
// with the same start therefore share their cached fingerprints.
type piece struct {
	anchor uint64
	above  *indexer.Path
	first  *uint64
}

func newPathIndex() *pathIndex {
	return &pathIndex{at: map[uint64]place{}, pieces: map[piece][]uint64{}}
}

// fingerprints returns the fingerprint of every prefix of p that ends in p's last piece, shortest first.
// p must not be nil.
func (x *pathIndex) fingerprints(anchor uint64, p *indexer.Path) []uint64 {
	above, blocks := p.Piece()
	key := piece{anchor, above, &blocks[0]}
	have := x.pieces[key]
	if len(have) < len(blocks) {
		last := mix(anchor)
		switch {
		case len(have) > 0:
			last = have[len(have)-1]
		case above != nil:
			upper := x.fingerprints(anchor, above)
			last = upper[len(upper)-1]
		}
		have = slices.Grow(have, len(blocks)-len(have))
		for _, l := range blocks[len(have):] {
			last = mix(last*0xd1342543de82ef95 + l + 1)
			have = append(have, last)
		}
		x.pieces[key] = have
	}
	return have[:len(blocks)]
}

// fingerprintsFrom returns the fingerprints of all prefixes of p with more than from blocks, shortest first.
func (x *pathIndex) fingerprintsFrom(anchor uint64, p *indexer.Path, from int) []uint64 {
	out := make([]uint64, p.Len()-from)
	for p.Len() > from {
		above, _ := p.Piece()
		fingerprints := x.fingerprints(anchor, p)
		if skip := from - above.Len(); skip > 0 {
			fingerprints = fingerprints[skip:]
		}
		copy(out[p.Len()-from-len(fingerprints):], fingerprints)
		p = above
	}
	return out
}

// mix is the finaliser of SplitMix64.
func mix(z uint64) uint64 {
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

// longest returns the longest prefix of p that is in the index. Fingerprints only find the candidate, which
// is then verified block by block.
func (x *pathIndex) longest(anchor uint64, p *indexer.Path) place {
	at := x.deepestLandmark(anchor, p)
	from := int(at.depth)
	// The next multiple of the stride is not a landmark, so the prefix ends before it.
	end := min(p.Len(), from-from%landmarkStride+landmarkStride)
	head := p.Cut(end)
	blocks, fingerprints := head.Last(end-from), x.fingerprintsFrom(anchor, head, from)
	for depth := from; depth < end; depth = int(at.depth) {
		if depth > 0 {
			known := x.paths[at.path]
			known = known.Cut(min(end, known.Len()))
			at.depth += uint32(commonPrefix(known.Last(known.Len()-depth), blocks[depth-from:]))
		}
		if int(at.depth) == end {
			break
		}
		branch, ok := x.at[fingerprints[int(at.depth)-from]]
		if !ok || branch.depth != at.depth+1 {
			break
		}
		at = branch
	}
	if depth := int(at.depth); depth > 0 && !x.paths[at.path].Cut(depth).Equal(p.Cut(depth)) {
		return place{}
	}
	return at
}

// deepestLandmark returns the deepest landmark of p at a multiple of the stride or at the end of a piece.
func (x *pathIndex) deepestLandmark(anchor uint64, p *indexer.Path) place {
	for p != nil {
		above, _ := p.Piece()
		fingerprints := x.fingerprints(anchor, p)
		for depth := p.Len(); depth > above.Len(); depth = (depth - 1) / landmarkStride * landmarkStride {
			if at, ok := x.at[fingerprints[depth-above.Len()-1]]; ok && int(at.depth) == depth {
				return at
			}
		}
		p = above
	}
	return place{}
}

func commonPrefix(a, b []uint64) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// add inserts a path. known is the length of its longest prefix that is already in the index.
func (x *pathIndex) add(anchor uint64, p *indexer.Path, known int) {
	n, end := uint32(len(x.paths)), p.Len()
	x.paths = append(x.paths, p)
	for p.Len() > known {
		above, _ := p.Piece()
		fingerprints := x.fingerprints(anchor, p)
		for depth := max(known, above.Len()) + 1; depth <= p.Len(); depth++ {
			if depth%landmarkStride != 0 && depth != known+1 && depth != end {
				continue
			}
			print := fingerprints[depth-above.Len()-1]
			if _, ok := x.at[print]; !ok {
				x.at[print] = place{n, uint32(depth)}
			}
		}
		p = above
	}
}
