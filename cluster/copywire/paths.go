package copywire

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// runPath is where one run of a dump lies: the blocks above it and its own, up to the last
// live name. own is one piece of memory.
type runPath struct {
	anchor uint64
	above  *indexer.Path
	own    []uint64
}

func (p *runPath) all() *indexer.Path { return indexer.NewPath(p.above, p.own) }

// pathOf returns the path of a run, given the stretches of that run.
func pathOf(of []indexer.Stretch) runPath {
	last := &of[len(of)-1]
	start := min(int(last.Start), last.Path.Len())
	return runPath{last.Anchor, last.Path.Cut(last.Path.Len() - start), indexer.NewPath(last.Path, last.Locals).Last(start + len(last.Locals))}
}

// nextRun returns how many of the first stretches belong to one run.
func nextRun(stretches []indexer.Stretch) int {
	n := 1
	for n < len(stretches) && stretches[n].Run == stretches[0].Run {
		n++
	}
	return n
}

// landmarkStride is the distance between landmarks, in blocks. A map entry for every block
// would be most of the cost of a snapshot.
const landmarkStride = 32

// pathIndex finds, for each prefix of the added paths, the first path that had it. Only landmarks
// are in the map: the first and the last new block of a path, and every landmarkStride-th depth.
// Between them, a prefix belongs to the same path as the prefix before it.
type pathIndex struct {
	paths  []*indexer.Path
	at     map[uint64]place // by fingerprint
	pieces map[piece][]uint64
}

// place is the first depth blocks of a path.
type place struct{ path, depth uint32 }

// piece names a piece of a path: longer and shorter ones that begin alike share their
// fingerprints.
type piece struct {
	anchor uint64
	above  *indexer.Path
	first  *uint64
}

func newPathIndex() *pathIndex {
	return &pathIndex{at: map[uint64]place{}, pieces: map[piece][]uint64{}}
}

// prints are the fingerprints of the beginnings of a path that end in its last piece. p is
// not nil.
func (x *pathIndex) prints(anchor uint64, p *indexer.Path) []uint64 {
	above, blocks := p.Piece()
	key := piece{anchor, above, &blocks[0]}
	have := x.pieces[key]
	if len(have) < len(blocks) {
		last := mix(anchor)
		switch {
		case len(have) > 0:
			last = have[len(have)-1]
		case above != nil:
			upper := x.prints(anchor, above)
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

// below returns the fingerprints of all beginnings of more than from blocks, in order.
func (x *pathIndex) below(anchor uint64, p *indexer.Path, from int) []uint64 {
	out := make([]uint64, p.Len()-from)
	for p.Len() > from {
		above, _ := p.Piece()
		prints := x.prints(anchor, p)
		if skip := from - above.Len(); skip > 0 {
			prints = prints[skip:]
		}
		copy(out[p.Len()-from-len(prints):], prints)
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

// longest returns the longest prefix of a path that is in the index. Fingerprints only
// say where to look; the blocks decide.
func (x *pathIndex) longest(anchor uint64, p *indexer.Path) place {
	at := x.deepestLandmark(anchor, p)
	from := int(at.depth)
	// The next multiple of the stride is no landmark, so the prefix ends before it.
	end := min(p.Len(), from-from%landmarkStride+landmarkStride)
	head := p.Cut(end)
	blocks, prints := head.Last(end-from), x.below(anchor, head, from)
	for depth := from; depth < end; depth = int(at.depth) {
		if depth > 0 {
			known := x.paths[at.path]
			known = known.Cut(min(end, known.Len()))
			at.depth += uint32(commonPrefix(known.Last(known.Len()-depth), blocks[depth-from:]))
		}
		if int(at.depth) == end {
			break
		}
		branch, ok := x.at[prints[int(at.depth)-from]]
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

// deepestLandmark looks at the multiples of the stride and at the ends of the pieces of a path.
func (x *pathIndex) deepestLandmark(anchor uint64, p *indexer.Path) place {
	for p != nil {
		above, _ := p.Piece()
		prints := x.prints(anchor, p)
		for depth := p.Len(); depth > above.Len(); depth = (depth - 1) / landmarkStride * landmarkStride {
			if at, ok := x.at[prints[depth-above.Len()-1]]; ok && int(at.depth) == depth {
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

// add puts a path into the index. known is the length of its longest prefix that is there already.
func (x *pathIndex) add(anchor uint64, p *indexer.Path, known int) {
	n, end := uint32(len(x.paths)), p.Len()
	x.paths = append(x.paths, p)
	for p.Len() > known {
		above, _ := p.Piece()
		prints := x.prints(anchor, p)
		for depth := max(known, above.Len()) + 1; depth <= p.Len(); depth++ {
			if depth%landmarkStride != 0 && depth != known+1 && depth != end {
				continue
			}
			print := prints[depth-above.Len()-1]
			if _, ok := x.at[print]; !ok {
				x.at[print] = place{n, uint32(depth)}
			}
		}
		p = above
	}
}
