package translate

import (
	"iter"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

// state describes what one cache group holds of one hash in one tier.
type state struct {
	count uint8 // copies held
	// offset is used by a group whose blocks span several indexed blocks. It is the number of indexed blocks since the
	// end of the group's previous block, and 0 where one of the group's blocks ends.
	offset uint16
	// streak is the number of consecutive blocks that the group holds up to this hash, or up to offset blocks earlier.
	// It is at most the group's window. A streak that reaches back to the root counts as a whole window.
	streak uint32
}

// column identifies a group and a tier in one byte: device or host (1) | index in hybrid.groups (7).
type column uint8

func columnOf(group int, tier indexer.Tier) column { return column(group)<<1 | column(tier) }

func (c column) group() int         { return int(c >> 1) }
func (c column) tier() indexer.Tier { return indexer.Tier(c & 1) }

// cell stores one state in 16 bytes. The cells of a hash form a linked list. Between batches, a hash has cells only for
// its states that are not zero.
type cell struct {
	next   uint32 // the hash's next cell, or the next free one; 0 = none
	record uint32 // run*maxRecordRun + position of the attached record (cellrecords.go); 0 = none
	streak uint32
	offset uint16
	count  uint8
	column column
}

func (c *cell) state() state { return state{count: c.count, offset: c.offset, streak: c.streak} }

// cellList is the index of a hash's first cell, or 0. Its top bit is the flag queued.
type cellList uint32

// queued is set while the hash waits in hybrid.dirty.
const queued cellList = 1 << 31

func (l cellList) first() uint32 { return uint32(l &^ queued) }

// pageCells gives a page the size of a chunk, so that either can reuse the other's memory.
const pageCells = chunkBytes / uint32(unsafe.Sizeof(cell{}))

// cellTable allocates the cells of a slot. A cell's address is valid until the end of the batch.
type cellTable struct {
	pages []*[pageCells]cell
	made  uint32 // the highest index so far; index 0 is unused
	free  uint32 // the first free cell
	live  int
	mem   *Memory
}

func (t *cellTable) at(i uint32) *cell { return &t.pages[i/pageCells][i%pageCells] }

func (t *cellTable) bytes() uint64 { return uint64(len(t.pages)) * chunkBytes }

func (t *cellTable) all(l cellList) iter.Seq[*cell] {
	return func(yield func(*cell) bool) {
		for i := l.first(); i != 0; {
			c := t.at(i)
			if !yield(c) {
				return
			}
			i = c.next
		}
	}
}

// find returns the list's cell of a column, or nil.
func (t *cellTable) find(l cellList, col column) *cell {
	for i := l.first(); i != 0; {
		c := t.at(i)
		if c.column == col {
			return c
		}
		i = c.next
	}
	return nil
}

// push returns the list with a copy of c at its front.
func (t *cellTable) push(l cellList, c cell) cellList {
	i := t.free
	if i != 0 {
		t.free = t.at(i).next
	} else {
		i = t.grow()
	}
	c.next = l.first()
	*t.at(i) = c
	t.live++
	return l&queued | cellList(i)
}

// grow returns the index of a cell that has never been used, and adds a page if needed.
func (t *cellTable) grow() uint32 {
	t.made++
	if t.made == uint32(queued) {
		panic("translate: cells exhausted") // one slot would have 32 GiB of them
	}
	if int(t.made/pageCells) == len(t.pages) {
		t.pages = append(t.pages, (*[pageCells]cell)(allocate[cell](t.mem, int(pageCells))))
	}
	return t.made
}

// prune returns the list without the cells whose state is zero.
func (t *cellTable) prune(l cellList) cellList {
	first := l.first()
	for link := &first; *link != 0; {
		if c := t.at(*link); c.state() != (state{}) {
			link = &c.next
		} else {
			*link = t.freeCell(*link)
		}
	}
	return l&queued | cellList(first)
}

// release frees the cells of a list, which must have no attached record.
func (t *cellTable) release(l cellList) {
	for i := l.first(); i != 0; {
		i = t.freeCell(i)
	}
}

// freeCell frees a cell, and returns the next of its list.
func (t *cellTable) freeCell(i uint32) (next uint32) {
	c := t.at(i)
	next = c.next
	c.next = t.free
	t.free = i
	t.live--
	return next
}

// reset frees all cells and releases the memory.
func (t *cellTable) reset() {
	for _, p := range t.pages {
		release(t.mem, p[:])
	}
	*t = cellTable{mem: t.mem}
}
