package query

import (
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// Depths holds a number of leading blocks for each tier. In a score, it is what the rank's tier walk has covered after
// that tier.
type Depths [indexer.NumTiers]uint32

// Longest returns the end of a tier walk.
func (d *Depths) Longest() uint32 { return d[len(d)-1] }

// Raise sets each tier of d to the maximum of its value in d and in o.
func (d *Depths) Raise(o *Depths) {
	for t := range d {
		d[t] = max(d[t], o[t])
	}
}

// figures are the results of one rank. See indexer.Sets.
type figures struct {
	score, own Depths
	mixed      indexer.Prefix
}

// Board collects the results of a query's ranks, indexed by place, so that responses are written in order without
// sorting. A rank is on the board if it has a score, or a prefix that the query asked for. It has the common figures
// unless it is set apart, so ranks with equal results cost a bit each.
type Board struct {
	marks  []uint64 // bit p is set if place p is on the board
	apart  []uint64 // a subset of marks
	common figures
	others []figures
	index  []int32 // by place, into others; valid only where the place is apart, so it is never cleared
	// The longest score that any place has had, and the longest on a device.
	best, bestOnDevice uint32
}

// reset empties the board and sizes it for n places.
func (b *Board) reset(n int) {
	b.marks = zeros(b.marks, (n+63)/64)
	b.apart = zeros(b.apart, (n+63)/64)
	if len(b.index) < n {
		b.index = zeros(b.index, n)
	}
	b.others = b.others[:0]
	b.best = 0
	b.bestOnDevice = 0
}

// zeros returns n zero values in the memory of s.
func zeros[T any](s []T, n int) []T {
	s = slices.Grow(s[:0], n)[:n]
	clear(s)
	return s
}

// setCommon sets the figures of the places that markAll and flip put on the board. They must precede all other changes.
func (b *Board) setCommon(f *figures) {
	b.common = *f
	b.best = f.score.Longest()
	b.bestOnDevice = f.score[indexer.Device]
}

func (b *Board) markAll(n int) {
	for i := range b.marks {
		b.marks[i] = 1<<min(n-64*i, 64) - 1
	}
}

func (b *Board) flip(p Place) { b.marks[p>>6] ^= 1 << (p & 63) }

// setApart puts a place on the board, and returns figures that only it has. They are valid until the next call.
func (b *Board) setApart(p Place) *figures {
	switch {
	case b.isApart(p):
		return &b.others[b.index[p]]
	case b.Has(p):
		f := b.addApart(p)
		*f = b.common
		return f
	}
	return b.addApart(p)
}

// addApart gives zero figures to a place that is not apart.
func (b *Board) addApart(p Place) *figures {
	b.index[p] = int32(len(b.others))
	b.others = append(b.others, figures{})
	b.marks[p>>6] |= 1 << (p & 63)
	b.apart[p>>6] |= 1 << (p & 63)
	return &b.others[len(b.others)-1]
}

// raiseAll is raise for the slots of a table. places is indexed by slot.
func (b *Board) raiseAll(scores indexer.Table, places []Place) {
	best, onDevice := b.best, b.bestOnDevice
	for i := range scores {
		row := &scores[i]
		d := (*Depths)(&row.Depth)
		best = max(best, d.Longest())
		onDevice = max(onDevice, d[indexer.Device])
		for set := row.Bits; set != 0; set &= set - 1 {
			if p := places[64*int(row.Word)+bits.TrailingZeros64(set)]; b.Has(p) {
				b.setApart(p).score.Raise(d)
			} else {
				b.addApart(p).score = *d
			}
		}
	}
	b.best = best
	b.bestOnDevice = onDevice
}

// raise puts a place on the board. If it already has a score, it keeps the maximum of each tier.
func (b *Board) raise(p Place, d *Depths) {
	b.best = max(b.best, d.Longest())
	b.bestOnDevice = max(b.bestOnDevice, d[indexer.Device])
	if b.Has(p) {
		b.setApart(p).score.Raise(d)
	} else {
		b.addApart(p).score = *d
	}
}

// remove takes a place off the board. It may be called while All yields.
func (b *Board) remove(p Place) {
	b.marks[p>>6] &^= 1 << (p & 63)
	b.apart[p>>6] &^= 1 << (p & 63)
}

// Has reports whether a place is on the board.
func (b *Board) Has(p Place) bool { return b.marks[p>>6]&(1<<(p&63)) != 0 }

func (b *Board) isApart(p Place) bool { return b.apart[p>>6]&(1<<(p&63)) != 0 }

var noFigures figures

func (b *Board) figuresOf(p Place) *figures {
	switch {
	case b.isApart(p):
		return &b.others[b.index[p]]
	case b.Has(p):
		return &b.common
	}
	return &noFigures
}

// Score returns the score of a place, or zeros. The caller must not change it.
func (b *Board) Score(p Place) *Depths { return &b.figuresOf(p).score }

// Best returns the longest score in blocks, regardless of top_k.
func (b *Board) Best() uint32 { return b.best }

// Own returns each tier's own prefix for a place on the board. It requires indexer.OwnPrefixes.
func (b *Board) Own(p Place) Depths {
	f := b.figuresOf(p)
	own := f.own
	own[indexer.Device] = f.ownDevice()
	return own
}

func (f *figures) ownDevice() uint32 { return max(f.own[indexer.Device], f.score[indexer.Device]) }

// Mixed returns the longest prefix of a place in any mix of tiers, or zeros. It requires indexer.MixedPrefixes.
func (b *Board) Mixed(p Place) indexer.Prefix {
	f := b.figuresOf(p)
	device := f.score[indexer.Device]
	return indexer.Prefix{Length: max(f.mixed.Length, device), Device: max(f.mixed.Device, device), Host: f.mixed.Host, Lower: f.mixed.Lower}
}

// All yields the places on the board with their scores, in order.
func (b *Board) All(yield func(Place, *Depths) bool) {
	for w, word := range b.marks {
		for ; word != 0; word &= word - 1 {
			p := Place(w<<6 + bits.TrailingZeros64(word))
			if !yield(p, b.Score(p)) {
				return
			}
		}
	}
}

// Extents yields the places on the board in order, as ranges with equal figures. Neighboring ranges may be equal too.
func (b *Board) Extents(yield func(first, end Place) bool) {
	for w, marks := range b.marks {
		for marks != 0 {
			start, size, rest := firstExtent(marks, b.apart[w])
			if !yield(Place(w<<6+start), Place(w<<6+start+size)) {
				return
			}
			marks = rest
		}
	}
}

// firstExtent returns the first range of Extents in one word, and the marks after it.
func firstExtent(marks, apart uint64) (start, size int, rest uint64) {
	start = bits.TrailingZeros64(marks)
	if apart&marks&-marks != 0 {
		return start, 1, marks & (marks - 1)
	}
	size = bits.TrailingZeros64(^(marks &^ apart >> start))
	return start, size, marks &^ (1<<(start+size) - 1)
}

// Result holds the scores of a query, and the names of their places.
type Result struct {
	Board
	Roster *Roster
	// Path has the hashes of the prompt's blocks. It may refer to the request's body.
	Path []uint64
	// SecondPath is the other result of Scorer.Paths.
	SecondPath []uint64
	// Details are the requested tables that the index has supplied.
	Details indexer.Details
	// Doubts has the ranks whose scores may be wrong, or is nil.
	Doubts *Doubts
	// Sources is nil unless the query asks for them.
	Sources []api.Source
	// Hinted is set if a score comes from a peer's dump.
	Hinted bool
	// Completeness is left to the caller, who gets it from Scorer.End.
	Completeness Completeness

	topK    int
	limited limitedDoubts
}

// Tokens converts a number of blocks.
func (r *Result) Tokens(blocks uint32) uint64 {
	return uint64(blocks) * uint64(r.Roster.Group.BlockSize)
}

// Holders yields the workers that have a rank on the board, in order.
func (r *Result) Holders(yield func(*Worker) bool) {
	next := Place(0)
	for p := range indexer.SlotSet(r.marks).All {
		if Place(p) < next {
			continue
		}
		w := r.Roster.workerAt(Place(p))
		next = w.End
		if !yield(w) {
			return
		}
	}
}

// MayRepeat is false for most workers that are not Alike any other. Unlike that, it is inlined.
func (r *Result) MayRepeat(w *Worker) bool { return !r.isApart(w.First) }

// Alike reports whether two workers have the same rank numbers, and each rank has the common figures in both or is on
// the board in neither. b must be alike itself.
func (r *Result) Alike(a, b *Worker) bool {
	if a.End-a.First != b.End-b.First {
		return false
	}
	for p, q := a.First, b.First; p < a.End; p, q = p+1, q+1 {
		if r.isApart(p) || r.Has(p) != r.Has(q) || r.Roster.Ranks[p].Number != r.Roster.Ranks[q].Number {
			return false
		}
	}
	return true
}
