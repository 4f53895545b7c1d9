package owner

import (
	"cmp"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	maxGroups     = catalog.MaxGroups
	maxSlots      = catalog.MaxSlots
	maxPartitions = copywire.MaxPartitions
	// chunkSlots is how many slots get their records at once: 64 of 24 bytes.
	chunkSlots = 64
)

// table has a record for every copy that was opened here, until its group has no life any
// more. It grows by replacing slices, so it is read without locks; records are words that are
// exchanged atomically.
type table struct {
	groups atomic.Pointer[[]*group]
	over   atomic.Uint64 // slots begin with this for their retired lives, see Owner.Enter
	mu     sync.Mutex    // growth
}

// group is one index group.
type group struct {
	id      indexer.GroupID
	slots   atomic.Pointer[[]*slot]
	columns atomic.Pointer[[]*column] // by partition; nil where no copy ever was
	// spare has memory for new slots, under table.mu. Every query reads all slots, so they lie together.
	spare []slot
}

// column has the copies of one partition, by slot.
type column struct {
	chunks atomic.Pointer[[]*[chunkSlots]record]
}

// slot is what the copies of one slot have in common.
type slot struct {
	// life, tenure, retired and fence are a transfer.Gate. They change in become, under mu.
	life, tenure, retired atomic.Uint64
	fence                 atomic.Pointer[transfer.Fence]

	alone  atomic.Uint64 // a tenure whose predecessors have nothing on its way to the index
	keeps  atomic.Bool   // some copy may be whole and not its reader's, see record.give
	number indexer.Slot
	group  *group
	mu     struct {
		sync.Mutex
		cursor copywire.Cursor
	}
}

// record is one copy: where it stands, and its label.
type record struct {
	state    atomic.Uint64
	tenure   atomic.Uint64
	sequence atomic.Uint64
}

// A state is phase (2 bits) | written (1) | kept (1) | carrier (20) | version (40).
type state = uint64

const (
	phaseMask = 3

	closed  = 0 // nothing is taken but Open and the beginning of a fill
	filling = 1 // a fill has begun; frames are not taken
	filled  = 2 // its content is written and not yet applied; frames are taken
	open    = 3

	// written: the copy has had content in this life.
	written = 1 << 2
	// kept: closed because the session that carried it is over. It has all that its label
	// says and nothing else, so whoever reads the slot next may go on with it.
	kept = 1 << 3

	carrierShift = 4
	carrierMask  = 1<<20 - 1
	versionShift = 24

	noCarrier    = 0
	localCarrier = 1
)

func phase(s state) uint64     { return s & phaseMask }
func carrierOf(s state) uint32 { return uint32(s >> carrierShift & carrierMask) }
func versionOf(s state) uint64 { return s >> versionShift }

func makeState(phase uint64, carrier uint32, version uint64) state {
	return phase | uint64(carrier)<<carrierShift | version<<versionShift
}

// elements loads a slice that grows by replacement.
func elements[T any](p *atomic.Pointer[[]*T]) []*T {
	if s := p.Load(); s != nil {
		return *s
	}
	return nil
}

func at[T any](p *atomic.Pointer[[]*T], i int) *T {
	if s := p.Load(); s != nil && i < len(*s) {
		return (*s)[i]
	}
	return nil
}

// ensure returns element i, which is made if it is not there. Growth is by doubling.
func ensure[T any](p *atomic.Pointer[[]*T], i int, fill func() *T) *T {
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
	next[i] = fill()
	p.Store(&next)
	return next[i]
}

// find returns the slot and the record of a copy; nil for both or the record alone if
// it never was.
func (t *table) find(g indexer.GroupID, p indexer.PartitionID, s indexer.Slot) (*slot, *record) {
	if sl := t.lookup(g, s); sl != nil {
		return sl, sl.group.record(p, s)
	}
	return nil, nil
}

// lookup returns a slot, or nil if it never was.
func (t *table) lookup(g indexer.GroupID, s indexer.Slot) *slot {
	if gr := at(&t.groups, int(g)); gr != nil {
		return at(&gr.slots, int(s))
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

// slot returns the slot, which must be in bounds.
func (t *table) slot(g indexer.GroupID, s indexer.Slot) *slot {
	if sl := t.lookup(g, s); sl != nil {
		return sl
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	gr := ensure(&t.groups, int(g), func() *group { return &group{id: g} })
	return ensure(&gr.slots, int(s), func() *slot {
		if len(gr.spare) == 0 {
			gr.spare = make([]slot, min(1+int(s), chunkSlots))
		}
		sl := &gr.spare[0]
		sl.group, sl.number, gr.spare = gr, s, gr.spare[1:]
		sl.retired.Store(t.over.Load())
		return sl
	})
}

// ensureRecord returns the record of a copy; partition and slot must be in bounds.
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

// drop lets go of the records of a group without lives, which are all zero. What ended is still
// known of its slots. A group that comes again later has another number.
func (t *table) drop(g *group) {
	if slices.ContainsFunc(elements(&g.slots), func(sl *slot) bool { return sl != nil && sl.life.Load() != 0 }) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, sl := range elements(&g.slots) {
		if sl != nil {
			sl.mu.Lock() // so no life begins meanwhile, whose records would be lost
			defer sl.mu.Unlock()
			if sl.life.Load() != 0 {
				return
			}
		}
	}
	g.columns.Store(nil)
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

// key names a copy.
type key struct {
	group     indexer.GroupID
	partition indexer.PartitionID
	slot      indexer.Slot
}

// all yields all records.
func (t *table) all() iter.Seq2[key, *record] {
	return t.in(func(indexer.PartitionID) bool { return true })
}

// in yields the records of some partitions.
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

// chunks yields those records a chunk at a time, with the key of its first.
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

// load returns the state of a copy, which is closed if it has no record.
func (r *record) load() state {
	if r == nil {
		return closed
	}
	return r.state.Load()
}

// close closes the copy if the carrier writes it. With keep, an open one stays whole for another
// carrier, which is reported.
func (r *record) close(carrier uint32, keep bool) bool {
	for {
		s := r.load()
		if phase(s) == closed || carrierOf(s) != carrier {
			return false
		}
		next := s & written
		if keep && phase(s) == open {
			next |= kept
		}
		if r.state.CompareAndSwap(s, next) {
			return next&kept != 0
		}
	}
}

// give gives up a copy that is whole and that who writes under the tenure has not got: it
// was kept, or is open under an earlier tenure, whose session may be over without anybody
// having noticed.
func (r *record) give(tenure uint64) {
	for {
		s := r.state.Load()
		if !whole(s) || s&kept == 0 && r.tenure.Load() >= tenure || r.state.CompareAndSwap(s, s&written) {
			return
		}
	}
}

// whole reports that the copy has all that its label says.
func whole(s state) bool { return phase(s) == open || s&kept != 0 }

// touch notes that the copy gets content. s is its state, loaded before.
func (r *record) touch(s state) {
	for phase(s) != closed && s&written == 0 && !r.state.CompareAndSwap(s, s|written) {
		s = r.state.Load()
	}
}
