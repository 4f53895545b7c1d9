package wire

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// minFrameWords is the smallest frame limit that Rebuild accepts. It fits a header and a store.
const minFrameWords = 64

// Rebuild generates the frames that make a replica equal to a dumped one. The result has the same runs on the
// same paths, with the same positions live in the same tiers, even where a position has several names. The
// first frame begins with a clear, so the replica's previous content is irrelevant. Each frame has at most
// maxWords words, which must be at least 64. emit receives the frames in order and must not retain them.
//
// A dump lists only live names. Dead names before a run's last live one are restored too, because later stores
// may use them as parents: Rebuild stores them, and drops them once the run is complete. If no run names a
// run's parent any more, Rebuild stores the path as a temporary run, numbered above all others, and drops that
// at the very end. A dead block's engine hash is 0 unless the dump has it as the parent of an extent.
//
// Rebuild returns the error from emit, or one that wraps ErrMessage if the extents are not a valid dump.
func Rebuild(b *indexer.FrameBuilder, h indexer.Header, extents []indexer.Extent, maxWords int, emit func(first, last bool, f indexer.Frame) error) error {
	maxWords = min(maxWords, indexer.MaxFrameWords)
	if maxWords < minFrameWords {
		return fmt.Errorf("%w: frames of %d words, want %d", ErrMessage, maxWords, minFrameWords)
	}
	if len(extents) == 0 { // as in most partitions below one system prompt
		b.Reset(h)
		b.Clear(indexer.AllTiers)
		return emit(true, true, b.Frame())
	}
	r := rebuilder{
		b: b, h: h, max: maxWords, emit: emit, first: true,
		index: newPathIndex(), engines: map[uint64]uint64{},
	}
	if err := r.collect(extents); err != nil {
		return err
	}
	r.reset()
	r.b.Clear(indexer.AllTiers)
	r.words++
	for i := range r.runs {
		if err := r.restore(&r.runs[i]); err != nil {
			return err
		}
	}
	for _, t := range r.temps {
		if err := r.drop(indexer.Device, t.run, 0, t.n); err != nil {
			return err
		}
	}
	return r.emit(r.first, true, r.b.Frame())
}

// rebuilder is the state of one call of Rebuild.
type rebuilder struct {
	b     *indexer.FrameBuilder
	h     indexer.Header // header of every frame
	max   int            // frame size limit in words
	words int            // size of the current frame
	first bool           // no frame has been emitted yet
	emit  func(first, last bool, f indexer.Frame) error

	runs    []dumpedRun       // in the order in which they are restored
	next    uint64            // number of the next temporary run
	temps   []tempRun         // to be dropped at the end
	index   *pathIndex        // paths of the restored and temporary runs
	names   []pathOwner       // by place.path: the run that names the blocks of that path
	engines map[uint64]uint64 // known engine hashes of parents, by fingerprint of their path

	engineColumn []uint64 // engine hashes of the current run
}

// dumpedRun is one run of a dump, with its extents.
type dumpedRun struct {
	run     indexer.Run
	path    runPath
	extents []indexer.Extent
}

// tempRun is a temporary run of n blocks that stands in for dead ancestors.
type tempRun struct {
	run indexer.Run
	n   int
}

// pathOwner records that run names the blocks of a path after the first above blocks.
type pathOwner struct {
	run   indexer.Run
	above int
}

// collect groups and validates the extents by run. It sorts the runs by starting depth, so that each run
// follows all runs that could contain its parent.
func (r *rebuilder) collect(extents []indexer.Extent) error {
	seen := map[indexer.Run]bool{}
	for len(extents) > 0 {
		of := extents[:nextRun(extents)]
		extents = extents[len(of):]
		run := of[0].Run
		path := pathOf(of)
		if err := checkRun(of, &path); err != nil {
			return fmt.Errorf("run %d: %w", run, err)
		}
		if seen[run] {
			return fmt.Errorf("run %d: %w: comes twice", run, ErrMessage)
		}
		seen[run] = true
		r.runs = append(r.runs, dumpedRun{run, path, of})
		r.next = max(r.next, uint64(run)+1)
	}
	slices.SortStableFunc(r.runs, func(a, b dumpedRun) int {
		return cmp.Or(cmp.Compare(a.path.above.Len(), b.path.above.Len()), cmp.Compare(a.run, b.run))
	})
	for i := range r.runs {
		d := &r.runs[i]
		for j := range d.extents {
			if s := &d.extents[j]; s.Path != nil {
				fingerprints := r.index.fingerprints(d.path.anchor, s.Path)
				r.engines[fingerprints[len(fingerprints)-1]] = s.Parent.Engine
			}
		}
	}
	return nil
}

// checkRun validates the extents of one run against path, which is derived from the last extent.
func checkRun(of []indexer.Extent, path *runPath) error {
	last, end := &of[len(of)-1], 0
	for i := range of {
		s := &of[i]
		n := len(s.Locals)
		if n == 0 || len(s.Engines) != n || s.Tiers == 0 || s.Tiers >= 1<<indexer.NumTiers ||
			s.Start > indexer.MaxRunLength || int(s.Start)+n > indexer.MaxRunLength || int(s.Start) < end ||
			s.Path.Len() != path.above.Len()+int(s.Start) || s.Anchor != last.Anchor || s.Mark != last.Mark {
			return fmt.Errorf("%w: extent at %d of %d blocks and %d engine hashes, tiers %04b, below %d", ErrMessage, s.Start, n, len(s.Engines), s.Tiers, s.Path.Len())
		}
		if end = int(s.Start) + n; i < len(of)-1 && (end > int(last.Start) || !slices.Equal(s.Locals, path.own[s.Start:end]) || !s.Path.Equal(indexer.NewPath(path.above, path.own[:s.Start]))) {
			return fmt.Errorf("%w: extents on different paths", ErrMessage)
		}
	}
	return nil
}

// restore generates the stores, claims and drops of one run.
func (r *rebuilder) restore(d *dumpedRun) error {
	parent, err := r.parent(d)
	if err != nil {
		return err
	}
	r.buildEngineColumn(d)
	above := d.path.above.Len()
	all := d.path.all()
	r.index.add(d.path.anchor, all, max(above, int(r.index.longest(d.path.anchor, all).depth)))
	r.names = append(r.names, pathOwner{d.run, above})

	// Each extent is stored in its lowest tier, together with the dead names before it.
	at := 0
	for i := range d.extents {
		s := &d.extents[i]
		end := int(s.Start) + len(s.Locals)
		if err := r.store(lowest(s.Tiers), d.run, at, end, parent, s.Mark, d.path.own, r.engineColumn); err != nil {
			return err
		}
		at = end
	}
	for t := range indexer.Tier(indexer.NumTiers) {
		for i := range d.extents {
			if s := &d.extents[i]; s.Tiers.Has(t) && t != lowest(s.Tiers) {
				if err := r.claim(t, d.run, int(s.Start), len(s.Locals)); err != nil {
					return err
				}
			}
		}
	}
	at = 0
	for i := range d.extents {
		s := &d.extents[i]
		if int(s.Start) > at {
			if err := r.drop(lowest(s.Tiers), d.run, at, int(s.Start)-at); err != nil {
				return err
			}
		}
		at = int(s.Start) + len(s.Locals)
	}
	return nil
}

func lowest(m indexer.TierMask) indexer.Tier {
	t := indexer.Tier(0)
	for !m.Has(t) {
		t++
	}
	return t
}

// buildEngineColumn sets r.engineColumn to the engine hashes of a run. Unknown ones are 0.
func (r *rebuilder) buildEngineColumn(d *dumpedRun) {
	r.engineColumn = r.engineColumn[:0]
	fingerprints := r.index.fingerprints(d.path.anchor, d.path.all())
	for i := range d.extents {
		for _, dead := range fingerprints[len(r.engineColumn):d.extents[i].Start] {
			r.engineColumn = append(r.engineColumn, r.engines[dead])
		}
		r.engineColumn = append(r.engineColumn, d.extents[i].Engines...)
	}
}

// parent returns a name for the block above a run. If no restored run contains that block, it first stores
// the missing part of the path as temporary runs.
func (r *rebuilder) parent(d *dumpedRun) (indexer.Parent, error) {
	anchor, above := d.path.anchor, d.path.above
	at := r.index.longest(anchor, above)
	parent := indexer.Parent{Anchor: anchor}
	if at.depth > 0 {
		parent = r.nameAt(at)
	}
	for from := int(at.depth); from < above.Len(); {
		n := min(above.Len()-from, indexer.MaxRunLength)
		if r.next > 1<<32-1 {
			return parent, fmt.Errorf("%w: no number left for a run", ErrMessage)
		}
		t := tempRun{indexer.Run(r.next), n}
		r.next++
		r.temps = append(r.temps, t)
		p := above.Cut(from + n)
		r.engineColumn = r.engineColumn[:0]
		for _, print := range r.index.fingerprintsFrom(anchor, p, from) {
			r.engineColumn = append(r.engineColumn, r.engines[print])
		}
		if err := r.store(indexer.Device, t.run, 0, n, parent, indexer.Mark{}, p.Last(n), r.engineColumn); err != nil {
			return parent, err
		}
		r.index.add(anchor, p, from)
		r.names = append(r.names, pathOwner{t.run, from})
		parent = indexer.Parent{Kind: indexer.ParentName, Run: t.run, Pos: uint32(n - 1)}
		from += n
	}
	return parent, nil
}

func (r *rebuilder) nameAt(at place) indexer.Parent {
	n := r.names[at.path]
	return indexer.Parent{Kind: indexer.ParentName, Run: n.run, Pos: at.depth - 1 - uint32(n.above)}
}

// store stores the positions [from, end) of a run, split across frames where necessary.
func (r *rebuilder) store(t indexer.Tier, run indexer.Run, from, end int, parent indexer.Parent, mark indexer.Mark, locals, engines []uint64) error {
	for from < end {
		head := 3
		if from == 0 && mark.Note != [2]uint64{} {
			head += len(mark.Note)
		}
		// Start a new frame unless at least 8 blocks, or all remaining ones, fit into this one.
		if r.max-r.words < head+2*min(8, end-from) {
			if err := r.flushFrame(); err != nil {
				return err
			}
		}
		n := min(end-from, (r.max-r.words-head)/2)
		l, e := r.b.Store(t, run, uint32(from), parent, n)
		copy(l, locals[from:])
		copy(e, engines[from:])
		if from == 0 {
			r.b.Mark(mark)
		}
		r.words += head + 2*n
		from += n
	}
	return nil
}

func (r *rebuilder) claim(t indexer.Tier, run indexer.Run, from, n int) error {
	if err := r.reserveRange(); err != nil {
		return err
	}
	r.b.Claim(t, indexer.MakeRange(run, from, n))
	return nil
}

func (r *rebuilder) drop(t indexer.Tier, run indexer.Run, from, n int) error {
	if err := r.reserveRange(); err != nil {
		return err
	}
	r.b.Drop(t, indexer.MakeRange(run, from, n))
	return nil
}

// reserveRange reserves two words for an operation head and one range, in a new frame if necessary.
func (r *rebuilder) reserveRange() error {
	if r.max-r.words < 2 {
		if err := r.flushFrame(); err != nil {
			return err
		}
	}
	r.words += 2
	return nil
}

// flushFrame emits the current frame and begins the next.
func (r *rebuilder) flushFrame() error {
	if err := r.emit(r.first, false, r.b.Frame()); err != nil {
		return err
	}
	r.first = false
	r.reset()
	return nil
}

func (r *rebuilder) reset() {
	r.b.Reset(r.h)
	r.words = frameHeader
}
