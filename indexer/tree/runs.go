package tree

import (
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// piece describes consecutive live names of one run that are adjacent in one chain and have the same tiers. Dead
// names have no piece. Pieces are private to the lane.
//
//	0  chain ref (32) | offset in the chain (16) | names (16)
//	1  position in the run (16) | tiers (8) | flags (8) | engine hash column ref (32); 0 = the chain's hashes
//
// A run record has the same type. It is either the run's only piece or, with flagList, the header of a list of
// pieces sorted by position. Word 0 is then pieces (32) | capacity (32), and the list's ref replaces the
// column ref. A record without tiers means that the run does not exist.
type piece [2]uint64

const flagList = 1 << 24

func makePiece(c ref, off, n, pos uint32, tiers indexer.TierMask, engines ref) piece {
	return piece{uint64(c) | uint64(off)<<32 | uint64(n)<<48, uint64(pos) | uint64(tiers)<<16 | uint64(engines)<<32}
}

func (p piece) chain() ref              { return ref(p[0]) }
func (p piece) off() uint32             { return uint32(uint16(p[0] >> 32)) }
func (p piece) n() uint32               { return uint32(p[0] >> 48) }
func (p piece) pos() uint32             { return uint32(uint16(p[1])) }
func (p piece) end() uint32             { return p.pos() + p.n() }
func (p piece) tiers() indexer.TierMask { return indexer.TierMask(p[1] >> 16) }
func (p piece) engines() ref            { return ref(p[1] >> 32) }
func (p piece) isList() bool            { return p[1]&flagList != 0 }
func (p piece) part(from, to uint32) piece {
	return makePiece(p.chain(), p.off()+from-p.pos(), to-from, from, p.tiers(), p.engines())
}

func (p piece) withTiers(m indexer.TierMask) piece {
	p[1] = p[1]&^(0xff<<16) | uint64(m)<<16
	return p
}

// replicaRecord holds the runs of one slot in one partition. It is private to the lane.
//
//	0  slot (32) | tree number (32)
//	1  run directory ref (32) | directory capacity in chunks (32)
//	2  runs with live names (32) | flags (32)
//	3  chains in which the slot has aliases (32) | 0
//
// The directory has one word per chunk of 16 runs:
//
//	chunk ref (32) | live runs (8) | has notes (8) | bit per run: has an indexer.Mark (16)
//
// A chunk contains 16 run records, followed by the 16-bit tags of their marks. Only runs in a namespace have a
// note in their mark. The first note moves the chunk to a larger allocation, which has two more words per run.
type replicaRecord [4]uint64

const (
	replicaUnits = 2
	chunkRuns    = 16
	tagUnits     = chunkRuns * 2 / unitBytes
	chunkUnits   = chunkRuns + tagUnits
	notedUnits   = chunkUnits + chunkRuns

	// Fields in a directory word.
	oneRun     = 1 << 32
	chunkNoted = 1 << 40
	markShift  = 48

	// replicaOutOfSync is the flag in word 2 that makes Apply reject frames until a clear of all tiers.
	replicaOutOfSync = 1 << 32
)

func (c *replicaRecord) slot() uint32     { return lo(c[0]) }
func (c *replicaRecord) liveRuns() uint32 { return lo(c[2]) }
func (c *replicaRecord) outOfSync() bool  { return c[2]&replicaOutOfSync != 0 }

func (l *Lane) directory(c *replicaRecord) []uint64 {
	return l.arena.words(ref(c[1]), int(hi(c[1])))
}

// findRun returns the record of a run with live names, or nil.
func (l *Lane) findRun(c *replicaRecord, r uint32) *piece {
	if p := l.runPiece(c, r); p != nil && p[1] != 0 {
		return p
	}
	return nil
}

// runPiece returns the place of run r in its chunk without reading it, or nil if there is no such chunk.
func (l *Lane) runPiece(c *replicaRecord, r uint32) *piece {
	word := l.directoryWord(c, r)
	if word == nil || ref(*word) == 0 {
		return nil
	}
	return (*piece)(l.arena.at(ref(*word) + ref(r%chunkRuns)))
}

// directoryWord returns the word that refers to the chunk of run r, or nil if the directory ends before it.
func (l *Lane) directoryWord(c *replicaRecord, r uint32) *uint64 {
	if k := r / chunkRuns; k < hi(c[1]) {
		return l.arena.word(ref(c[1]), int(k))
	}
	return nil
}

// unitsOf returns the size of the chunk to which a directory word refers.
func unitsOf(word uint64) uint32 {
	if word&chunkNoted != 0 {
		return notedUnits
	}
	return chunkUnits
}

// tagOf returns the address of the tag of run i in a chunk.
func (l *Lane) tagOf(chunk ref, i uint32) *uint16 {
	return (*uint16)(unsafe.Add(l.arena.at(chunk+chunkRuns), i*2))
}

func (l *Lane) noteOf(chunk ref, i uint32) []uint64 {
	return l.arena.words(chunk+chunkUnits+ref(i), 2)
}

// setMark stores the mark of a run that has none. It may move the chunk, which invalidates pointers to its
// records.
func (l *Lane) setMark(c *replicaRecord, r uint32, m indexer.Mark) {
	w, i := l.arena.word(ref(c[1]), int(r/chunkRuns)), r%chunkRuns
	if m.Note != [2]uint64{} && *w&chunkNoted == 0 {
		old, chunk := ref(*w), l.arena.alloc(notedUnits, forRuns)
		words := l.arena.words(chunk, notedUnits*2)
		clear(words[copy(words, l.arena.words(old, chunkUnits*2)):])
		l.arena.release(old, chunkUnits, forRuns)
		*w = *w&^(1<<32-1) | uint64(chunk) | chunkNoted
	}
	*l.tagOf(ref(*w), i) = m.Tag
	if *w&chunkNoted != 0 {
		copy(l.noteOf(ref(*w), i), m.Note[:])
	}
	*w |= 1 << (markShift + i)
}

// getMark returns the mark of a run with live names.
func (l *Lane) getMark(c *replicaRecord, r uint32) (m indexer.Mark) {
	w, i := *l.arena.word(ref(c[1]), int(r/chunkRuns)), r%chunkRuns
	if w>>(markShift+i)&1 == 0 {
		return m
	}
	m.Set, m.Tag = true, *l.tagOf(ref(w), i)
	if w&chunkNoted != 0 {
		copy(m.Note[:], l.noteOf(ref(w), i))
	}
	return m
}

// makeRun returns an empty record for a new run, and stores the mark of op if it has one.
func (l *Lane) makeRun(c *replicaRecord, r uint32, op *indexer.Op) *piece {
	k := r / chunkRuns
	if k >= hi(c[1]) {
		l.growDirectory(c, k+1)
	}
	w := l.arena.word(ref(c[1]), int(k))
	if lo(*w) == 0 {
		chunk := l.arena.alloc(chunkUnits, forRuns)
		clear(l.arena.words(chunk, chunkRuns*2))
		*w = uint64(chunk)
	}
	*w += oneRun
	if c[2]++; c.liveRuns() == 1 {
		l.replicas++
	}
	if op.Marked() {
		l.setMark(c, r, op.Mark())
	}
	return (*piece)(l.arena.at(ref(*w) + ref(r%chunkRuns)))
}

func (l *Lane) growDirectory(c *replicaRecord, chunks uint32) {
	old := l.directory(c)
	capacity := roundUp((max(chunks, chunks+uint32(len(old))/2)+1)/2) * 2
	next := l.arena.alloc(capacity/2, forRuns)
	words := l.arena.words(next, int(capacity))
	clear(words[copy(words, old):])
	l.freeDirectory(c)
	c[1] = pack(uint32(next), capacity)
}

func (l *Lane) freeDirectory(c *replicaRecord) {
	if n := hi(c[1]); n != 0 {
		l.arena.release(ref(c[1]), n/2, forRuns)
	}
	c[1] = 0
}

// dropRun deletes a run without live names, and frees its chunk and the directory if they become empty.
func (l *Lane) dropRun(c *replicaRecord, r uint32) {
	w := l.arena.word(ref(c[1]), int(r/chunkRuns))
	*(*piece)(l.arena.at(ref(*w) + ref(r%chunkRuns))) = piece{}
	*w &^= 1 << (markShift + r%chunkRuns)
	if *w -= oneRun; uint8(*w>>32) == 0 {
		l.arena.release(ref(*w), unitsOf(*w), forRuns)
		*w = 0
	}
	if c[2]--; c.liveRuns() == 0 {
		l.replicas--
		l.freeDirectory(c)
	}
}

// pieces returns the pieces of a run, without copying.
func (l *Lane) pieces(p *piece) []piece {
	if p.isList() {
		return unsafe.Slice((*piece)(l.arena.at(p.engines())), lo(p[0]))
	}
	return unsafe.Slice(p, 1)
}

// setPieces replaces the pieces of a run. pieces must not be empty or share memory with the current list.
func (l *Lane) setPieces(p *piece, pieces []piece) {
	n := uint32(len(pieces))
	if p.isList() {
		capacity := hi(p[0])
		if n <= capacity && (n > capacity/4 || capacity <= 4) && n > 1 {
			copy(unsafe.Slice((*piece)(l.arena.at(p.engines())), n), pieces)
			p[0] = pack(n, capacity)
			return
		}
		l.freeList(p)
	}
	if n == 1 {
		*p = pieces[0]
		return
	}
	capacity := roundUp(n + n/4)
	list := l.arena.alloc(capacity, forRuns)
	copy(unsafe.Slice((*piece)(l.arena.at(list)), n), pieces)
	*p = piece{pack(n, capacity), 0xf<<16 | flagList | uint64(list)<<32}
}

func (l *Lane) freeList(p *piece) {
	if p.isList() {
		l.arena.release(p.engines(), hi(p[0]), forRuns)
	}
}

// appendPiece adds a piece to the end of a run.
func (l *Lane) appendPiece(p *piece, next piece) {
	if p[1] == 0 {
		*p = next
		return
	}
	all := l.pieces(p)
	last := &all[len(all)-1]
	if joins(*last, next) {
		*last = joined(*last, next)
		return
	}
	if p.isList() && lo(p[0]) < hi(p[0]) {
		n := lo(p[0])
		p[0]++
		unsafe.Slice((*piece)(l.arena.at(p.engines())), n+1)[n] = next
		return
	}
	l.scratch = append(append(l.scratch[:0], all...), next)
	l.setPieces(p, l.scratch)
}

// joins reports whether b continues a, so that the two can be merged.
func joins(a, b piece) bool {
	return a.chain() == b.chain() && a.off()+a.n() == b.off() && a.end() == b.pos() &&
		a.tiers() == b.tiers() && a.engines() == b.engines()
}

func joined(a, b piece) piece {
	a[0] += uint64(b.n()) << 48
	return a
}

// pieceAt returns the index of the first piece that ends after pos, or len(pieces).
func pieceAt(pieces []piece, pos uint32) int {
	if len(pieces) <= 8 {
		for i := range pieces {
			if pieces[i].end() > pos {
				return i
			}
		}
		return len(pieces)
	}
	i, _ := slices.BinarySearchFunc(pieces, pos, func(p piece, pos uint32) int { return int(p.end()) - int(pos) - 1 })
	return i
}
