package tree

import (
	"math/bits"
	"unsafe"
)

// A slot index is a hash table that finds a slot's entry in a long list of cuts or rows. It is private to the
// lane, because readers scan the whole list anyway.
//
//	0  size (32), a power of two
//	1  size cells of 32 bits: 1 + index of the list entry; 0 = empty
//
// It uses linear probing, and deletion shifts cells back instead of leaving tombstones. The keys are not
// stored in the table: they are the slot numbers in the high halves of the list's words.
const minIndexedCapacity = 64 // shorter lists have no index

func indexUnits(size uint32) uint32 { return (2 + size + 3) / 4 }

func (l *Lane) slotIndex(ix ref) []uint32 {
	return unsafe.Slice((*uint32)(unsafe.Add(l.arena.at(ix), 8)), lo(*l.arena.word(ix, 0)))
}

// newIndex builds the index of a list with the given capacity. It returns 0 if the list is too short to need
// one.
func (l *Lane) newIndex(entries []uint64, capacity uint32, p purpose) ref {
	if capacity < minIndexedCapacity {
		return 0
	}
	size := uint32(1) << bits.Len32(capacity+capacity/2)
	ix := l.arena.alloc(indexUnits(size), p)
	*l.arena.word(ix, 0) = uint64(size)
	clear(l.slotIndex(ix))
	for i, w := range entries {
		if lo(w) != 0 {
			l.indexPut(ix, hi(w), uint32(i))
		}
	}
	return ix
}

func (l *Lane) freeIndex(ix ref, p purpose) {
	if ix != 0 {
		l.arena.release(ix, indexUnits(lo(*l.arena.word(ix, 0))), p)
	}
}

func indexHome(slot, size uint32) uint32 { return slot * 0x9e3779b1 >> 7 & (size - 1) }

// indexFind returns the index of the slot's entry in entries, or -1.
func (l *Lane) indexFind(ix ref, slot uint32, entries []uint64) int {
	t := l.slotIndex(ix)
	size := uint32(len(t))
	for i := indexHome(slot, size); t[i] != 0; i = (i + 1) & (size - 1) {
		if hi(entries[t[i]-1]) == slot {
			return int(t[i] - 1)
		}
	}
	return -1
}

// indexPut inserts a slot that is not in the index yet.
func (l *Lane) indexPut(ix ref, slot, number uint32) {
	t := l.slotIndex(ix)
	size := uint32(len(t))
	i := indexHome(slot, size)
	for t[i] != 0 {
		i = (i + 1) & (size - 1)
	}
	t[i] = number + 1
}

// indexDelete removes entries[number] from the index. Call it before clearing that entry.
func (l *Lane) indexDelete(ix ref, number uint32, entries []uint64) {
	t := l.slotIndex(ix)
	size := uint32(len(t))
	i := indexHome(hi(entries[number]), size)
	for t[i] != number+1 {
		i = (i + 1) & (size - 1)
	}
	for j := i; ; {
		t[i] = 0
		for {
			j = (j + 1) & (size - 1)
			if t[j] == 0 {
				return
			}
			// The cell at j may move back to i unless its home is after i.
			home := indexHome(hi(entries[t[j]-1]), size)
			if (j-home)&(size-1) >= (j-i)&(size-1) {
				break
			}
		}
		t[i] = t[j]
		i = j
	}
}
