package receive

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	maxGroups     = catalog.MaxGroups
	maxSlots      = catalog.MaxSlots
	maxPartitions = wire.MaxPartitions
	// chunkSlots is the number of records, of 24 bytes each, that are allocated together.
	chunkSlots = 64
)

// table has a record for every replica that was opened here, until its group has no incarnation left. It is
// read without locks: its slices are copy-on-write, and records consist of atomic words.
type table struct {
	groups         atomic.Pointer[[]*group] // by group ID; replaced under mu
	initialRetired atomic.Uint64            // initial value of slot.retired for new slots; see Owner.Enter
	mu             sync.Mutex               // serializes growth and drop
}

// group holds the slots and records of one index group. Its slices are replaced under table.mu.
type group struct {
	id      indexer.GroupID // immutable
	slots   atomic.Pointer[[]*slotChunk]
	columns atomic.Pointer[[]*column] // by partition; nil where no replica has existed
}

// removedGroup stands for every group that has left the catalog. It never has a slot.
var removedGroup = new(group)

// slotChunk holds chunkSlots consecutive slots. A summary reads the heads of all slots, so they are adjacent.
type slotChunk struct {
	changes changeCount
	heads   [chunkSlots]head
	slots   [chunkSlots]atomic.Pointer[slot] // nil = the slot does not exist; set under table.mu
}

// head is the part of a slot that a query checks.
type head struct{ incarnation, epoch watched }

func (g *group) slot(s indexer.Slot) *slot {
	if k := at(&g.slots, int(s/chunkSlots)); k != nil {
		return k.slots[s%chunkSlots].Load()
	}
	return nil
}

// allSlots yields the slots that exist, in order.
func (g *group) allSlots(yield func(*slot) bool) {
	for _, k := range elements(&g.slots) {
		for i := 0; k != nil && i < chunkSlots; i++ {
			if sl := k.slots[i].Load(); sl != nil && !yield(sl) {
				return
			}
		}
	}
}

// column holds the records of one partition, by slot. chunks is replaced under table.mu.
type column struct {
	chunks    atomic.Pointer[[]*[chunkSlots]record]
	summaries atomic.Pointer[[]summary] // by chunk; immutable, and replaced by queries
}

// slot is the state that all replicas of one slot share.
type slot struct {
	// incarnation, epoch, retired and fence form a transfer.Gate. They are read without locks. After
	// startup, only become changes them, under mu.
	*head
	retired atomic.Uint64
	fence   atomic.Pointer[transfer.Fence]

	quiescedEpoch atomic.Uint64 // an epoch whose predecessors have no frame in flight to the index
	reportedEpoch atomic.Uint64 // the latest epoch to which this process has reported its positions (Adopt)
	mayHaveKept   atomic.Bool   // some intact replica may not be the current ingest node's; see abandon
	number        indexer.Slot  // immutable
	changes       *changeCount  // of its chunk; immutable
	group         *group        // immutable
	// mu serializes changes of the gate and guards cursor.
	mu struct {
		sync.Mutex
		cursor wire.Cursor // the last admitted cursor, or zero
	}
}

// record is the state of one replica. Its carrier writes epoch and sequence, which form the applied position.
// Faults, fences and Sweep also change state, so transitions use compare-and-swap.
type record struct {
	state    watched
	epoch    watched
	sequence atomic.Uint64
}

// A state is, from the lowest bit: phase (2 bits) | written (1) | kept (1) | carrier ID (20) | version (40).
// The version of an open replica is the Owner.version at which it opened.
type state = uint64

const (
	phaseMask = 3

	closed    = 0 // out of sync; only Open, Carry or the first part of a resync can change that
	resyncing = 1 // a resync has begun; frames are ignored
	resynced  = 2 // the resync is written but not yet applied; frames are accepted
	open      = 3 // in sync

	// written is set once the replica has had content in this incarnation.
	written = 1 << 2
	// kept marks a closed replica that is still intact: its session ended, a fence refused a message, or it
	// came from a snapshot. The slot's next ingest node may continue it.
	kept = 1 << 3

	carrierShift = 4
	carrierMask  = 1<<20 - 1
	versionShift = 24

	// Reserved carrier IDs. Sessions get higher ones.
	noCarrier    = 0
	localCarrier = 1
)

func phase(s state) uint64     { return s & phaseMask }
func carrierOf(s state) uint32 { return uint32(s >> carrierShift & carrierMask) }
func versionOf(s state) uint64 { return s >> versionShift }

func makeState(phase uint64, carrier uint32, version uint64) state {
	return phase | uint64(carrier)<<carrierShift | version<<versionShift
}

// elements loads a copy-on-write slice.
func elements[T any](p *atomic.Pointer[[]*T]) []*T {
	if s := p.Load(); s != nil {
		return *s
	}
	return nil
}

// at returns element i of a copy-on-write slice, or nil if there is none.
func at[T any](p *atomic.Pointer[[]*T], i int) *T {
	if s := p.Load(); s != nil && i < len(*s) {
		return (*s)[i]
	}
	return nil
}

// ensure returns element i and creates it if necessary. The slice grows by doubling. The caller holds table.mu.
func ensure[T any](p *atomic.Pointer[[]*T], i int, create func() *T) *T {
	if e := at(p, i); e != nil {
		return e
	}
	old := elements(p)
	n := cmp.Or(len(old), i+1)
	for n <= i {
		n *= 2
	}
	next := make([]*T, n)
	copy(next, old)
	next[i] = create()
	p.Store(&next)
	return next[i]
}

// find returns the slot and the record of a replica. Each is nil if it does not exist.
func (t *table) find(g indexer.GroupID, p indexer.PartitionID, s indexer.Slot) (*slot, *record) {
	if sl := t.lookup(g, s); sl != nil {
		return sl, sl.group.record(p, s)
	}
	return nil, nil
}

// lookup returns a slot, or nil if it does not exist.
func (t *table) lookup(g indexer.GroupID, s indexer.Slot) *slot {
	if gr := at(&t.groups, int(g)); gr != nil {
		return gr.slot(s)
	}
	return nil
}

func (g *group) record(p indexer.PartitionID, s indexer.Slot) *record {
	c := at(&g.columns, int(p))
	if c == nil {
		return nil
	}
	return c.record(s)
}

func (c *column) record(s indexer.Slot) *record {
	k := at(&c.chunks, int(s/chunkSlots))
	if k == nil {
		return nil
	}
	return &k[s%chunkSlots]
}

func inBounds(g indexer.GroupID, s indexer.Slot) bool { return g < maxGroups && s < maxSlots }

// slot returns a slot and creates it if necessary. g and s must be in bounds. For a removed group, the slot is
// not part of the table, and refuses every incarnation.
func (t *table) slot(g indexer.GroupID, s indexer.Slot) *slot {
	if sl := t.lookup(g, s); sl != nil {
		return sl
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	gr := ensure(&t.groups, int(g), func() *group { return &group{id: g} })
	if gr == removedGroup {
		sl := &slot{head: new(head), changes: new(changeCount), number: s, group: &group{id: g}}
		sl.retired.Store(math.MaxUint64)
		return sl
	}
	k := ensure(&gr.slots, int(s/chunkSlots), func() *slotChunk { return new(slotChunk) })
	sl := k.slots[s%chunkSlots].Load()
	if sl == nil {
		sl = &slot{head: &k.heads[s%chunkSlots], changes: &k.changes, number: s, group: gr}
		sl.retired.Store(t.initialRetired.Load())
		k.slots[s%chunkSlots].Store(sl)
	}
	return sl
}

// ensureRecord returns a replica's record and creates it if necessary. p and s must be in bounds.
func (t *table) ensureRecord(g *group, p indexer.PartitionID, s indexer.Slot) *record {
	if r := g.record(p, s); r != nil {
		return r
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	c := ensure(&g.columns, int(p), func() *column { return &column{} })
	k := ensure(&c.chunks, int(s/chunkSlots), func() *[chunkSlots]record { return new([chunkSlots]record) })
	return &k[s%chunkSlots]
}

// drop frees a group's records if none of its slots has an incarnation; the records are all zero then. The
// slots remain, so retired incarnations are still refused.
func (t *table) drop(g *group) {
	t.ifVacant(g, func() { g.columns.Store(nil) })
}

// remove frees a group that has left the catalog, if none of its slots has an incarnation. A group that is registered
// again gets a new ID.
func (t *table) remove(g *group) {
	t.ifVacant(g, func() {
		for sl := range g.allSlots {
			sl.retired.Store(math.MaxUint64) // for a caller that has already found the slot
		}
		groups := slices.Clone(elements(&t.groups))
		groups[g.id] = removedGroup
		t.groups.Store(&groups)
	})
}

// ifVacant calls change if no slot of a group has an incarnation. None can get one meanwhile.
func (t *table) ifVacant(g *group, change func()) {
	if g == nil || g == removedGroup {
		return
	}
	for sl := range g.allSlots {
		if sl.incarnation.Load() != 0 {
			return
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for sl := range g.allSlots {
		sl.mu.Lock()
		defer sl.mu.Unlock()
		if sl.incarnation.Load() != 0 {
			return
		}
	}
	change()
}

// ofSlot yields the records of a slot by partition.
func (g *group) ofSlot(s indexer.Slot) iter.Seq2[indexer.PartitionID, *record] {
	return func(yield func(indexer.PartitionID, *record) bool) {
		for p, c := range elements(&g.columns) {
			if c == nil {
				continue
			}
			if r := c.record(s); r != nil && !yield(indexer.PartitionID(p), r) {
				return
			}
		}
	}
}

// key identifies a replica.
type key struct {
	group     indexer.GroupID
	partition indexer.PartitionID
	slot      indexer.Slot
}

// all yields all records.
func (t *table) all() iter.Seq2[key, *record] {
	return t.in(func(indexer.PartitionID) bool { return true })
}

// in yields the records of the partitions for which wanted returns true.
func (t *table) in(wanted func(indexer.PartitionID) bool) iter.Seq2[key, *record] {
	return func(yield func(key, *record) bool) {
		for k, chunk := range t.chunks(wanted) {
			for i := range chunk {
				if !yield(key{k.group, k.partition, k.slot + indexer.Slot(i)}, &chunk[i]) {
					return
				}
			}
		}
	}
}

// chunks is like in, but yields a chunk at a time, with the key of its first record.
func (t *table) chunks(wanted func(indexer.PartitionID) bool) iter.Seq2[key, *[chunkSlots]record] {
	return func(yield func(key, *[chunkSlots]record) bool) {
		for _, g := range elements(&t.groups) {
			if g == nil {
				continue
			}
			for p, c := range elements(&g.columns) {
				if c == nil || !wanted(indexer.PartitionID(p)) {
					continue
				}
				for k, chunk := range elements(&c.chunks) {
					if chunk != nil && !yield(key{g.id, indexer.PartitionID(p), indexer.Slot(k * chunkSlots)}, chunk) {
						return
					}
				}
			}
		}
	}
}

// load returns the replica's state. A nil record is closed.
func (r *record) load() state {
	if r == nil {
		return closed
	}
	return r.state.Load()
}

// close closes the replica if carrier writes it. With keep, an open replica stays intact for another
// carrier. close reports whether the replica was kept.
func (r *record) close(sl *slot, carrier uint32, keep bool) bool {
	for {
		s := r.load()
		if phase(s) == closed || carrierOf(s) != carrier {
			return false
		}
		next := s & written
		if keep && phase(s) == open {
			next |= kept
		}
		if r.state.CompareAndSwap(sl, s, next) {
			return next&kept != 0
		}
	}
}

// abandon marks an intact replica as no longer intact if the ingest node of epoch does not write it. That is
// the case if it is kept, or open under an earlier epoch, whose session may have ended unnoticed.
func (r *record) abandon(sl *slot, epoch uint64) {
	for {
		s := r.state.Load()
		if !intact(s) || s&kept == 0 && r.epoch.Load() >= epoch || r.state.CompareAndSwap(sl, s, s&written) {
			return
		}
	}
}

// intact reports whether a replica contains exactly the frames up to its applied position.
func intact(s state) bool { return phase(s) == open || s&kept != 0 }

// markWritten sets the written bit unless the replica is closed. s is its previously loaded state.
func (r *record) markWritten(sl *slot, s state) {
	for phase(s) != closed && s&written == 0 && !r.state.CompareAndSwap(sl, s, s|written) {
		s = r.state.Load()
	}
}
