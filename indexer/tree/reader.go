package tree

import (
	"github.com/kvcluster/kvcluster/indexer"
)

// Reader runs queries against one lane or all lanes of an index. It is not safe for concurrent use. All fields
// belong to the calling goroutine, and only the pin is shared with the lanes.
type Reader struct {
	lanes  []*Lane // the lanes to query
	pins   *pinSet // the set to which Close returns pin
	pin    *pin    // nil after Close
	pinned uint64  // the value that enter stored in pin

	uses *useSampler // of the index; nil for a single lane

	// State of the current walk. The buffers are reused between queries.
	start  rootKey  // of the query
	hops   []hop    // the chains on the path so far
	active []uint64 // bit per slot: holds the whole path so far
	next   []uint64 // bit per slot: holds the extent of the current chain
	part   []uint64 // cuts that end within the extent of the current chain, apart from those in short

	// Most holders of a system prompt have the same cut in the chain in which it ends.
	short     indexer.SlotSet // slots whose cut is shortCut, which ends within the extent
	shortCut  uint32
	otherCuts []uint64

	// State of the passes that follow the device walk.
	crowd    crowd
	tiers    slotTable[walker]
	resumers slotTable[resumer]
	mixed    slotTable[mixedPrefix]
	going    []uint32 // indexes in mixed of the slots that hold the whole path so far
	island   [1]span  // backs the result of islands

	// Results from one lane, before they are merged with the others.
	result indexer.Sets
	states []indexer.BlockState
	path   []uint64
}

// hop is one chain on the path of a query.
type hop struct {
	chain  ref
	base   uint32 // blocks of the query before the chain
	extent uint32 // leading blocks of the chain that are on the path
}

func (p hop) end() uint32 { return p.base + p.extent }

// contains reports whether the block after a prefix of the given length is in this chain.
func (p hop) contains(depth uint32) bool { return depth-p.base < p.extent }

var _ indexer.Reader = (*Reader)(nil)

// NewReader returns a Reader for only this lane.
func (l *Lane) NewReader() *Reader { return newReader([]*Lane{l}, l.pins) }

func newReader(lanes []*Lane, pins *pinSet) *Reader {
	return &Reader{lanes: lanes, pins: pins, pin: pins.take(), active: make([]uint64, 16), next: make([]uint64, 16)}
}

// Close releases the reader's pin for reuse.
func (r *Reader) Close() {
	if r.pin != nil {
		r.pins.put(r.pin)
		r.pin = nil
	}
}

// laneOf returns the lane of a replica. The slot spreads a hot partition over all lanes, and the partition
// spreads a busy slot. Multiples of an irrational number stay evenly distributed even if a node holds only
// every n-th slot, as it does in a striped partition.
func laneOf(g indexer.GroupID, p indexer.PartitionID, s indexer.Slot, lanes int) int {
	const sqrt2 = 0x6a09e667 // the fractional part, in 32 bits
	bySlot := uint64(uint32(s)*sqrt2) * uint64(lanes) >> 32
	return int((bySlot + uint64(p) + uint64(uint32(g)*0x9e3779b1)) % uint64(lanes))
}

// enter pins the lane's current epoch. No object that is reachable afterwards is reused until leave, unless
// the lane revokes the pin. The epoch is loaded again because the lane may have advanced it without seeing the
// pin.
func (r *Reader) enter(l *Lane) {
	for {
		e := l.epoch.Load()
		r.pinned = l.id<<epochBits | e
		r.pin.word.Store(r.pinned)
		if l.epoch.Load() == e {
			return
		}
	}
}

// leave unpins. It returns false if the pin was revoked. The caller must then discard its result, because it may
// have read reused memory.
func (r *Reader) leave() bool { return r.pin.word.Swap(0) != revoked }

// ok reports whether the pin is still valid. If it is, no value loaded before the call came from reused
// memory. A reader must therefore call ok between loading a ref or count and using it.
func (r *Reader) ok() bool { return r.pin.word.Load() == r.pinned }

// content returns the local hashes of a chain, without copying, and its version. It retries if the length word
// changes while it loads the content ref. ok is false if the pin is revoked.
func (r *Reader) content(l *Lane, h *header) (locals []uint64, version uint32, ok bool) {
	for {
		w := load(&h[hLength])
		c := ref(load(&h[hContent]))
		same := load(&h[hLength]) == w
		if !r.ok() {
			return nil, 0, false
		}
		if same {
			return l.arena.words(c, int(lengthOf(w))), hi(w), true
		}
	}
}

// root returns the root for a query, or 0. ok is false if the pin is revoked.
func (r *Reader) root(l *Lane, g indexer.GroupID, p indexer.PartitionID, anchor uint64) (c ref, ok bool) {
	hash := l.rootHash(uint32(g), uint32(p), anchor)
	table, n, b := l.children.home(hash)
	for range n {
		bucket := (*[bucketEntries]uint64)(l.arena.at(table + ref(b*bucketUnits)))
		open := false
		for i := range bucket {
			e := load(&bucket[i])
			if hi(e) == hash && lo(e) != 0 {
				if !r.ok() {
					return 0, false
				}
				h := l.arena.header(ref(e))
				if kindOf(load(&h[hParent])) == kindRoot && h.rootKey() == (rootKey{pack(uint32(g), uint32(p)), anchor}) {
					return ref(e), true
				}
			}
			open = open || e == 0
		}
		if open {
			break
		}
		if b++; b == n {
			b = 0
		}
	}
	return 0, r.ok()
}

// child returns the child of parent at fork that begins with locals[0], or 0. n is the number of its leading
// blocks that match locals. The parent 0 stands for the root with the key r.start. ok is false if the pin is revoked.
func (r *Reader) child(l *Lane, parent ref, fork uint32, locals []uint64, hash uint32) (c ref, n int, version uint32, ok bool) {
	table, size, b := l.children.home(hash)
	if !l.mayContain(table, size, b, hash) {
		return 0, 0, 0, r.ok()
	}
	for range size {
		bucket := (*[bucketEntries]uint64)(l.arena.at(table + ref(b*bucketUnits)))
		open := false
		for i := range bucket {
			e := load(&bucket[i])
			if hi(e) == hash && lo(e) != 0 {
				if !r.ok() {
					return 0, 0, 0, false
				}
				h := l.arena.header(ref(e))
				if w := load(&h[hParent]); w == packParent(parent, fork, kindChain) || parent == 0 && r.beginsAtStart(l, w) {
					content, v, fine := r.content(l, h)
					if !fine {
						return 0, 0, 0, false
					}
					// The caller reads the coverage next.
					if c := ref(load(&h[hCoverage])); c != 0 {
						prefetch(l.arena.at(c), 2)
					}
					prefetchWords(content, len(locals))
					if n = commonPrefix(content, locals); n > 0 {
						return ref(e), n, v, true
					}
				}
			}
			open = open || e == 0
		}
		if open {
			break
		}
		if b++; b == size {
			b = 0
		}
	}
	return 0, 0, 0, r.ok()
}

// beginsAtStart reports whether the chain with the hParent word w is a child of the root with the key r.start.
func (r *Reader) beginsAtStart(l *Lane, w uint64) bool {
	return w == packParent(parentOf(w), 0, kindChain) && r.ok() && l.arena.header(parentOf(w)).rootKey() == r.start
}

// slotTable holds the state of the slots in one walk. It resets in time proportional to its entries.
type slotTable[T any] struct {
	number  []uint32 // by slot: 1 + index in entries; 0 = none
	entries []slotEntry[T]
}

type slotEntry[T any] struct {
	slot  uint32
	state T
}

// find returns the state of a slot, or nil.
func (t *slotTable[T]) find(slot uint32) *T {
	if int(slot) >= len(t.number) || t.number[slot] == 0 {
		return nil
	}
	return &t.entries[t.number[slot]-1].state
}

// add gives a new slot the zero state. It invalidates earlier pointers. The caller must have checked its pin since it
// loaded the slot.
func (t *slotTable[T]) add(slot uint32) *T {
	if int(slot) >= len(t.number) {
		t.number = append(t.number, make([]uint32, int(slot)+1-len(t.number))...)
	}
	t.entries = append(t.entries, slotEntry[T]{})
	t.number[slot] = uint32(len(t.entries))
	entry := &t.entries[len(t.entries)-1]
	entry.slot = slot
	return &entry.state
}

func (t *slotTable[T]) reset() {
	for i := range t.entries {
		t.number[t.entries[i].slot] = 0
	}
	t.entries = t.entries[:0]
}
