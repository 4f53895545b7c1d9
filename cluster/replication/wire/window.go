package wire

import (
	"unsafe"

	"github.com/zeebo/xxh3"

	"github.com/kvcluster/kvcluster/indexer"
)

// The sender chooses the size of a session's window, as a power of two of blocks. A block takes 16 bytes, so
// a window takes between 16 KiB and 4 MiB at each end.
const (
	minWindow = 10 // binary logarithm of the number of blocks
	maxWindow = 18

	smallWindow = 1 << 9 // initial allocation in blocks: 8 KiB at each end
)

// history is the compression state that both ends of a session keep. Each end builds it from the same frames
// in the same order, so the two are equal and never need to be transmitted.
type history struct {
	window window
	slots  []slotHeader // indexed by slot modulo maxSlots; grows on demand
}

// slotHeader holds the header fields of a slot's latest frame, except for the partition.
type slotHeader struct {
	group, slot                  uint64
	incarnation, epoch, sequence uint64
}

// maxSlots is the number of slots that a history remembers, at 40 bytes each.
const maxSlots = 1024

// header returns the remembered header of a slot, or nil if there is none.
func (h *history) header(slot uint64) *slotHeader {
	if i := slot % maxSlots; i < uint64(len(h.slots)) && h.slots[i].slot == slot && h.slots[i].incarnation != 0 {
		return &h.slots[i]
	}
	return nil
}

// record adds a frame to the history. The frame must meet the precondition of stores.
func (h *history) record(f indexer.Frame) {
	slot := f[2] & 0xffffffff
	i := int(slot % maxSlots)
	if i >= len(h.slots) {
		h.slots = append(h.slots, make([]slotHeader, i+1-len(h.slots))...)
	}
	h.slots[i] = slotHeader{group: f[1] & 0xffffffff, slot: slot, incarnation: f[3], epoch: f[4], sequence: f[5]}
	for locals, engines := range stores(f) {
		h.window.add(locals, engines)
	}
}

// stores yields the local and engine hashes of each store in f. No operation of f may be truncated.
func stores(f indexer.Frame) func(yield func(locals, engines []uint64) bool) {
	return func(yield func(locals, engines []uint64) bool) {
		for at := frameHeader; at < len(f); {
			before, hashes, after := opLayout(f[at])
			at += 1 + before
			if hashes > 0 && !yield(f[at:at+hashes/2], f[at+hashes/2:at+hashes]) {
				return
			}
			at += hashes + after
		}
	}
}

// window is a ring buffer of a session's most recent blocks. Block number p is at index p modulo size.
type window struct {
	size            uint64 // a power of two; 0 = not chosen yet
	locals, engines []uint64
	end             uint64 // number of the next block
}

func (w *window) add(locals, engines []uint64) {
	if skip := len(locals) - int(w.size); skip > 0 {
		locals, engines = locals[skip:], engines[skip:]
		w.end += uint64(skip)
	}
	if need := min(w.end+uint64(len(locals)), w.size); need > uint64(len(w.locals)) {
		// Start small, then grow to the full size in one step. The kernel commits a page only when it is
		// written, and repeated doubling would touch twice as many pages.
		size := w.size
		if need <= smallWindow {
			size = min(smallWindow, w.size)
		}
		w.locals = append(make([]uint64, 0, size), w.locals...)[:size]
		w.engines = append(make([]uint64, 0, size), w.engines...)[:size]
	}
	at := w.end & (w.size - 1)
	n := copy(w.locals[at:], locals)
	copy(w.locals, locals[n:])
	copy(w.engines[at:], engines)
	copy(w.engines, engines[n:])
	w.end += uint64(len(locals))
}

// has reports whether the window contains the n blocks that begin distance blocks before its end.
func (w *window) has(distance, n uint64) bool {
	return n > 0 && n <= distance && distance <= min(w.end, w.size)
}

// appendColumn appends n hashes from a column of the window, beginning distance blocks before its end.
func (w *window) appendColumn(dst, column []uint64, distance, n uint64) []uint64 {
	at := (w.end - distance) & (w.size - 1)
	first := min(n, w.size-at)
	return append(append(dst, column[at:at+first]...), column[:n-first]...)
}

// digest hashes the n blocks that begin distance blocks before the end. Both ends get the same result if their
// windows are equal.
func (w *window) digest(distance, n uint64) (h uint64) {
	at := (w.end - distance) & (w.size - 1)
	first := min(n, w.size-at)
	for _, column := range [...][]uint64{w.locals, w.engines} {
		h = xxh3.HashSeed(bytesOf(column[at:at+first]), h)
		h = xxh3.HashSeed(bytesOf(column[:n-first]), h)
	}
	return h
}

// equalAt reports whether the block with the given number has these hashes.
func (w *window) equalAt(number, local, engine uint64) bool {
	at := number & (w.size - 1)
	return w.engines[at] == engine && w.locals[at] == local
}

// finder is a sparse hash index over a window. It indexes every stride-th block of each store, and looks up
// the first stride blocks of a new store. It therefore finds a store that begins within known blocks, and a
// store without known blocks costs few lookups.
type finder struct {
	// places is a hash table whose size is a power of two. An entry has the low maxWindow bits of a block
	// number, and above them a tag from the block's hash. The tag avoids most cache misses in the window.
	places []uint32
}

const stride = 32

// entry returns the table entry and the tag for an engine hash.
func (x *finder) entry(engine uint64) (place *uint32, tag uint32) {
	h := engine * 0x9e3779b97f4a7c15
	return &x.places[h>>32&uint64(len(x.places)-1)], uint32(h) >> maxWindow << maxWindow
}

// insert indexes the blocks of a store. number is the window's number for its first block.
func (x *finder) insert(number uint64, engines []uint64) {
	for i := 0; i < len(engines); i += stride {
		place, tag := x.entry(engines[i])
		*place = tag | uint32(number+uint64(i))%(1<<maxWindow)
	}
}

// match states that the n blocks of a store at index from are in the window, at the given distance.
type match struct {
	from        int
	distance, n uint64
}

// find returns the first match in a store that it detects within stride blocks of index from. If there is
// none, the result has n = 0.
func (x *finder) find(w *window, locals, engines []uint64, from int) (m match) {
	for i := from; i < min(from+stride, len(engines)); i++ {
		place, tag := x.entry(engines[i])
		distance := uint64(uint32(w.end)-*place) % (1 << maxWindow)
		if *place>>maxWindow != tag>>maxWindow || !w.has(distance, 1) || !w.equalAt(w.end-distance, locals[i], engines[i]) {
			continue
		}
		// Extend the match backwards and forwards while the blocks are equal.
		begin, number, oldest := i, w.end-distance, w.end-min(w.end, w.size)
		for begin > from && number > oldest && w.equalAt(number-1, locals[begin-1], engines[begin-1]) {
			begin, number = begin-1, number-1
		}
		end := i + 1
		for end < len(engines) && number+uint64(end-begin) < w.end && w.equalAt(number+uint64(end-begin), locals[end], engines[end]) {
			end++
		}
		return match{begin, w.end - number, uint64(end - begin)}
	}
	return m
}

// bytesOf reinterprets words as bytes, without copying.
func bytesOf(w []uint64) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(w))), len(w)*word)
}
