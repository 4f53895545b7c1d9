package search

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Messages consist of little-endian 8-byte words. Field widths below are in bits.
//
//	request    | version 8 | kind 8 | 0 15, or (score) sequence 1, hybrid 1, details 13 | uncounted 1 | group 32 |
//	           | partition 32 | hashes 32 |
//	           | map index that the owner must reach |
//	           | anchor, or (score) chunk 32, min load 32 |
//	           | sequence hash before the first, or slot, or (score) top k 32, seed 16, 0 16 |
//	           | (score) selected slots 32 | 0 32 |
//	           | stripes not requested |
//	           hashes ... | slot 32, role 32 (0 = candidate, 1 = excepted) ...
//
//	response   | version 8 | kind 8 | status 8 | current 1, paused 1, open 1, 0 5 | age of the map in ms 32 |
//	           | map index |
//	           | stripes not covered |
//	           set of unreadable slots
//	  score    | common device score 32 | others 32 | 0 |
//	           set of the slots that have the common device score
//	           others: slot 32, depth 32 ...
//	           the tables of tiers, own prefixes and mixed prefixes
//	  explain  | n | n bytes: tiers 0-3, known 4, evicted 5; padded to words
//	  path     | n | hashes ...
//	table      | rows |, then if there are any: | 4 common figures 32 |, the set of their slots,
//	           others: | slot | 4 figures 32 | ...
//	set        | members 32 | words of bits 32 |, then bits, or (words 0) members of 32
//	           bits padded to a word: whichever is shorter
//
// Two thousand slots with a common prefix take 250 bytes. A response whose status is not statusOK
// ends after the map index.

// wireVersion is the format version of requests and responses.
const wireVersion = 2

// errWire is wrapped by all decoding errors.
var errWire = errors.New("malformed message")

// kind selects the operation of a read.
type kind uint8

// Protocols before 13 used the numbers 1 and 4. Do not reuse them.
const (
	kindExplain kind = 2 // block states of one slot
	kindPath    kind = 3 // local hashes of a path; the query's Locals are sequence hashes
	kindScore   kind = 5 // final scores and details (indexer.Read)
	kindTop     kind = 6 // the scores of an owner's popular prefixes; never sent
)

func (k kind) known() bool { return k == kindExplain || k == kindPath || k == kindScore }

// readRequest is one read of one partition.
type readRequest struct {
	kind   kind
	index  uint64 // the requester's map index; the owner must use a view at or above it
	query  indexer.Query
	except shard.StripeSet // stripes that are not requested
	before uint64          // kindPath: the sequence hash that precedes the first one in query
	slot   indexer.Slot    // kindExplain

	uncounted bool // see indexer.WithUncounted

	// kindScore; see indexer.Read.
	selection indexer.Selection
	sequence  bool
	traits    indexer.Traits
	details   indexer.Details

	top *topSource // kindTop
}

const requestHead = 7 * 8

// flagUncounted may be set in a request of any kind.
const flagUncounted = 1 << 15

// appendRequest appends the encoding of q.
func appendRequest(b []byte, q *readRequest) []byte {
	arg := q.before
	selected := 0
	switch q.kind {
	case kindExplain:
		arg = uint64(q.slot)
	case kindScore:
		arg = uint64(q.selection.TopK) | uint64(q.selection.Seed)<<32
		selected = len(q.selection.Slots) + len(q.selection.Except)
	}
	var flags uint16
	anchor := q.query.Anchor
	if q.kind == kindScore {
		flags = q.scoreFlags()
		anchor = uint64(q.traits.Chunk) | uint64(q.traits.MinLoad)<<32
	}
	if q.uncounted {
		flags |= flagUncounted
	}
	b = appendWords(b,
		wireVersion|uint64(q.kind)<<8|uint64(flags)<<16|uint64(q.query.Group)<<32,
		uint64(q.query.Partition)|uint64(len(q.query.Locals))<<32,
		q.index, anchor, arg, uint64(selected), uint64(q.except))
	b = append(b, bytesOf(q.query.Locals)...)
	if q.kind == kindScore {
		b = appendSelected(b, q.selection.Slots, roleCandidate)
		b = appendSelected(b, q.selection.Except, roleExcept)
	}
	return b
}

// decodeRequest decodes a request into q, reusing q's slices.
func decodeRequest(b []byte, q *readRequest) error {
	if len(b) < requestHead || len(b)%8 != 0 {
		return fmt.Errorf("%w: request of %d bytes", errWire, len(b))
	}
	head := word(b, 0)
	part := word(b, 1)
	hashes := int(part >> 32)
	selected := word(b, 5)
	switch {
	case uint8(head) != wireVersion:
		return fmt.Errorf("%w: request of version %d, this node speaks %d", errWire, uint8(head), wireVersion)
	case !kind(head >> 8).known():
		return fmt.Errorf("%w: request of kind %d", errWire, uint8(head>>8))
	case selected > catalog.MaxSlots || len(b) != requestHead+8*(hashes+int(selected)):
		return fmt.Errorf("%w: %d bytes for %d hashes and %d slots", errWire, len(b), hashes, selected)
	}
	q.kind = kind(head >> 8)
	q.index = word(b, 2)
	q.except = shard.StripeSet(word(b, 6))
	q.query.Group = indexer.GroupID(head >> 32)
	q.query.Partition = indexer.PartitionID(part)
	q.query.Anchor = word(b, 3)
	q.sequence = false
	q.traits = indexer.Traits{}
	q.details = 0
	flags := uint16(head >> 16)
	q.uncounted = flags&flagUncounted != 0
	flags &^= flagUncounted
	known := flags == 0
	if q.kind == kindScore {
		known = q.decodeScore(flags)
	}
	if !known {
		return fmt.Errorf("%w: flags %#x in a request of kind %d", errWire, flags, q.kind)
	}
	if err := q.decodeArgument(word(b, 4)); err != nil {
		return err
	}
	if q.kind != kindScore && selected != 0 {
		return fmt.Errorf("%w: selected slots in a request of kind %d", errWire, q.kind)
	}
	q.query.Locals = slices.Grow(q.query.Locals[:0], hashes)[:hashes]
	b = b[requestHead:]
	b = b[copy(bytesOf(q.query.Locals), b):]
	return q.decodeSelected(b)
}

// decodeArgument takes the word whose meaning depends on the kind of the request.
func (q *readRequest) decodeArgument(arg uint64) error {
	q.before = 0
	q.slot = 0
	q.selection = indexer.Selection{Slots: q.selection.Slots[:0], Except: q.selection.Except[:0]}
	switch {
	case q.kind == kindScore && arg>>48 == 0 && uint32(arg) <= catalog.MaxSlots:
		q.selection.TopK = int(uint32(arg))
		q.selection.Seed = uint16(arg >> 32)
	case q.kind == kindPath:
		q.before = arg
	case q.kind == kindExplain && arg < catalog.MaxSlots:
		q.slot = indexer.Slot(arg)
	case arg != 0:
		return fmt.Errorf("%w: argument %d of kind %d", errWire, arg, q.kind)
	}
	return nil
}

// bytesOf returns the memory of words. Package blockhash refuses to start on a big-endian machine.
func bytesOf(words []uint64) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(unsafe.SliceData(words))), 8*len(words))
}

func word(b []byte, i int) uint64 { return binary.LittleEndian.Uint64(b[8*i:]) }

func appendWords(b []byte, ws ...uint64) []byte {
	b = slices.Grow(b, 8*len(ws))
	for _, w := range ws {
		b = binary.LittleEndian.AppendUint64(b, w)
	}
	return b
}

// decoder consumes the words of a message. Reading past the end returns 0 and sets bad.
type decoder struct {
	b   []byte // unread input
	bad bool   // the message is malformed
}

func (r *decoder) word() uint64 {
	if len(r.b) < 8 {
		r.b = nil
		r.bad = true
		return 0
	}
	w := word(r.b, 0)
	r.b = r.b[8:]
	return w
}

// take consumes n words and returns their bytes. If fewer remain, it returns nil and sets bad.
func (r *decoder) take(n uint64) []byte {
	if n > uint64(len(r.b)/8) {
		r.b = nil
		r.bad = true
		return nil
	}
	b := r.b[:8*n]
	r.b = r.b[8*n:]
	return b
}

// appendSet appends a set of slots in the shorter of its encodings.
func appendSet(b []byte, slots indexer.SlotSet) []byte {
	for len(slots) > 0 && slots[len(slots)-1] == 0 {
		slots = slots[:len(slots)-1]
	}
	n := slots.Len()
	if (n+1)/2 >= len(slots) {
		return append(appendWords(b, uint64(n)|uint64(len(slots))<<32), bytesOf(slots)...)
	}
	b = appendWords(b, uint64(n))
	for slot := range slots.All {
		b = binary.LittleEndian.AppendUint32(b, uint32(slot))
	}
	if n%2 != 0 {
		b = binary.LittleEndian.AppendUint32(b, 0)
	}
	return b
}

// set replaces dst by a decoded slot set. A slot that is listed twice sets bad.
func (r *decoder) set(dst *indexer.SlotSet) {
	dst.Reset()
	head := r.word()
	n := uint64(uint32(head))
	width := head >> 32
	if n > catalog.MaxSlots || width > catalog.MaxSlots/64 {
		r.bad = true
		return
	}
	if width == 0 {
		body := r.take((n + 1) / 2)
		for i := 0; body != nil && i < int(n); i++ {
			r.addNew(dst, uint64(binary.LittleEndian.Uint32(body[4*i:])))
		}
		return
	}
	body := r.take(width)
	*dst = slices.Grow(*dst, len(body)/8)[:len(body)/8]
	copy(bytesOf(*dst), body)
	r.bad = r.bad || uint64(dst.Len()) != n
}

// addNew adds a slot to a set. It sets bad instead if the slot is out of range or already present.
func (r *decoder) addNew(set *indexer.SlotSet, slot uint64) {
	if slot >= catalog.MaxSlots || set.Has(indexer.Slot(slot)) {
		r.bad = true
		return
	}
	set.Add(indexer.Slot(slot))
}
