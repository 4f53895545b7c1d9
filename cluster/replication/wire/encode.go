package wire

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// replicaHead is the size of a replica's header in a dump; see Encoder.
const replicaHead = 4 * word

// Flags in the first word of a run.
const (
	runMarked = 1 << 63
	runNoted  = 1 << 62
)

// Encoder appends one replica to a dump. It takes the extents in the order in which an index yields them.
// Paths are not repeated: each run refers to the earlier run that shares the longest prefix with it.
//
// Each line below is one or more 64-bit words, with field widths in bits:
//
//	replica  partition (32) | open (1)
//	         epoch, sequence
//	         size of the runs in bytes
//	         { run } ...
//	run      run number (32) | number of extents (30) | has a note (1) | has a mark (1)
//	         0, or 1 + index of an earlier run (32) | length of the prefix shared with it (32)
//	         anchor
//	         n
//	         the tag, if it has a mark; two more words, if it has a note
//	         n local hashes: the remainder of the path, up to the last live name
//	         { extent } ...
//	extent  start (16) | length-1 (16) | tiers (8)
//	         engine hash of the preceding block, or 0 at the root
//	         engine hashes
type Encoder struct {
	dst   []byte     // the dump, up to the last finished run
	at    int        // offset of this replica in dst
	index *pathIndex // paths of the finished runs; nil until the first run ends

	// The current run. path.own grows with each extent.
	run     indexer.Run
	path    runPath
	mark    indexer.Mark
	extents int    // number added so far; 0 = no current run
	body    []byte // the encoded extents
}

// NewEncoder begins a replica at the end of dst. The caller must finish with Open or Closed.
func NewEncoder(dst []byte, p indexer.PartitionID) *Encoder {
	return &Encoder{at: len(dst), dst: appendReplicaHead(dst, p)} // inlined: most replicas are empty
}

func appendReplicaHead(dst []byte, p indexer.PartitionID) []byte {
	return append(le.AppendUint64(dst, uint64(p)), make([]byte, replicaHead-word)...)
}

// Len returns the approximate size of the dump so far, in bytes.
func (e *Encoder) Len() int { return len(e.dst) + len(e.body) + word*len(e.path.own) }

// Add appends an extent. It retains s.Path, which is immutable. The caller may reuse s and its slices.
func (e *Encoder) Add(s *indexer.Extent) {
	if e.extents > 0 && e.run != s.Run {
		e.endRun()
	}
	if e.extents == 0 {
		e.run, e.mark, e.path = s.Run, s.Mark, runPath{anchor: s.Anchor, above: s.Path.Cut(s.Path.Len() - int(s.Start))}
	}
	e.path.own = append(append(e.path.own, s.Path.Last(int(s.Start)-len(e.path.own))...), s.Locals...)
	e.addNames(s)
}

// addAll is Add for all extents of a replica. It refers to their hashes, and normally grows the dump only once.
func (e *Encoder) addAll(extents []indexer.Extent) {
	const heads = 9 // of a run and an extent, in words
	size := 0
	for i := range extents {
		size += word * (heads + 2*len(extents[i].Engines))
	}
	e.dst = slices.Grow(e.dst, size+size/16) // dead names have local hashes too
	for len(extents) > 0 {
		of := extents[:nextRun(extents)]
		e.run, e.mark, e.path = of[0].Run, of[0].Mark, pathOf(of)
		for i := range of {
			e.addNames(&of[i])
		}
		e.endRun()
		extents = extents[len(of):]
	}
}

func (e *Encoder) addNames(s *indexer.Extent) {
	e.extents++
	e.body = le.AppendUint64(e.body, uint64(s.Start)|uint64(len(s.Locals)-1)<<16|uint64(s.Tiers)<<32)
	e.body = le.AppendUint64(e.body, s.Parent.Engine)
	e.body = appendWords(e.body, s.Engines)
}

func (e *Encoder) endRun() {
	if e.index == nil {
		e.index = newPathIndex()
	}
	x, anchor, all := e.index, e.path.anchor, e.path.all()
	same, ref := x.longest(anchor, all), uint64(0)
	if same.depth > 0 {
		ref = uint64(same.path) + 1
	}
	x.add(anchor, all, int(same.depth))
	rest := all.Last(all.Len() - int(same.depth))
	if need := 8*(len(rest)+7) + len(e.body); cap(e.dst)-len(e.dst) < need {
		e.dst = slices.Grow(e.dst, need+len(e.dst)) // append grows by a quarter, which would allocate five times the dump
	}
	var mark []uint64
	flags := uint64(0)
	if e.mark.Set {
		mark, flags = append(mark, uint64(e.mark.Tag)), runMarked
	}
	if e.mark.Note != [2]uint64{} {
		mark, flags = append(mark, e.mark.Note[:]...), flags|runNoted
	}
	for _, w := range [...]uint64{
		uint64(e.run) | uint64(e.extents)<<32 | flags, ref | uint64(same.depth)<<32, anchor, uint64(len(rest)),
	} {
		e.dst = le.AppendUint64(e.dst, w)
	}
	e.dst = append(appendWords(appendWords(e.dst, mark), rest), e.body...)
	e.body, e.extents, e.path = e.body[:0], 0, runPath{}
}

// Open finishes a replica that is complete up to the given applied position, and returns the dump.
func (e *Encoder) Open(epoch, sequence uint64) []byte {
	if e.extents > 0 {
		e.endRun()
	}
	head := e.dst[e.at:]
	head[4] = 1
	le.PutUint64(head[8:], epoch)
	le.PutUint64(head[16:], sequence)
	le.PutUint64(head[24:], uint64(len(head)-replicaHead))
	return e.dst
}

// Closed finishes the replica as out of sync, discards any added extents, and returns the dump.
func (e *Encoder) Closed() []byte { return e.dst[:e.at+replicaHead] }
