package tree

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
)

// LaneConfig configures a Lane. The zero value is valid.
type LaneConfig struct {
	// Reserve is the lane's address space in bytes, which limits its size. The default (0) is the maximum,
	// 32 GiB. Physical memory is allocated only on use. Race and non-Linux builds use the Go heap, up to 64 MiB.
	Reserve uint64
	// LimboLimit limits the retired memory that waits for readers, in bytes. Above it, the lane revokes the pins
	// of stalled readers, which then retry. The default (0) is 64 MiB.
	LimboLimit uint64
	// EvictionLog is the number of dropped ranges kept for Explain. The default (0) is 4,096, and a negative
	// value disables the log. Each entry also allows up to 256 bytes of history of freed chains.
	EvictionLog int
	// OmitEngines halves the content. Dumps and uses then have an indexer.Name in place of each engine hash.
	OmitEngines bool
	// OnFault, if set, is called by Apply when a frame puts its replica out of sync.
	OnFault indexer.FaultHandler
}

const (
	defaultLimbo       = 64 << 20
	defaultEvictionLog = 4096
)

// Lane is the core of the index: the trees for a subset of the replicas. One goroutine writes it, and any
// number of goroutines read it through Readers. A Lane starts no goroutine itself. An Index runs one for each
// of its lanes, and a benchmark can call a lane directly.
type Lane struct {
	// These fields are immutable while the lane is open, except for the arena's allocator state.
	cfg   LaneConfig
	id    uint64 // index in Index.lanes; identifies the lane in pins
	arena arena
	pins  *pinSet // shared by all lanes of an index
	// seed randomizes the child table's hash. Clients choose the tokens and can compute local hashes, so they
	// could otherwise force collisions.
	seed uint64

	// The lane writes these fields and readers load them atomically. The padding prevents false sharing.
	_        [64]byte
	children childTable // finds chains and roots
	_        [64]byte
	epoch    atomic.Uint64 // reclamation epoch, from 1; see limbo
	_        [64]byte
	drops    dropClock   // recent drops, for validating walks
	evicted  evictionLog // dropped ranges, for Explain
	_        [64]byte

	childIndexes sync.Map // ref to *childIndex; only readers use it

	// The remaining fields belong to the goroutine that applies frames. Readers load only parts of history.
	limbo     limbo                    // retired objects
	history   chainHistory             // freed chains, for Explain
	trees     map[treeKey]*tree        // all trees, by group and partition
	treeList  []*tree                  // the same trees by number; nil = unused number
	freeTrees []uint32                 // unused numbers
	lastTree  *tree                    // caches the last result of treeOf
	shared    map[uint64]sharedRecord  // tier records, by recordHash
	frames    uint64                   // frames applied
	faults    uint64                   // frames rejected
	replicas  uint64                   // replicas with at least one live run
	held      [indexer.NumTiers]uint64 // covered (slot, position) pairs, per tier
	distinct  uint64                   // positions that at least one slot covers
	stored    uint64                   // positions in all chains, covered or not
	chains    uint64                   // chains, without roots
	revoked   uint64                   // pins revoked from stalled readers
	ticks     uint32                   // operations since the last reclamation
	steps     uint64                   // items visited: a deterministic cost measure for tests

	// Buffers that are reused to avoid allocation.
	scratch     []piece                  // a run's new list of pieces
	parts       []piece                  // the replacement pieces for splice
	spans       []span                   // one slot's islands
	tierScratch [indexer.NumTiers][]span // one slot's lower-tier spans, from getTiers to putTiers
	marks       [maxChain / 64]uint64    // bit per position, for countMarks
}

type treeKey struct{ group, partition uint32 }

// tree is the lane's private state for one group and partition. It holds only what Apply looks up once per
// frame. The chains are in the arena.
type tree struct {
	key      treeKey
	number   uint32   // index in Lane.treeList
	replicas []ref    // replicaRecord by slot; 0 = none
	heldBy   []uint32 // blocks by slot, summed over tiers
	live     int      // non-zero entries in replicas
	held     uint64   // sum of heldBy
	dumps    []*dump  // in progress
}

// count adds change to a slot's block count. A decrease is passed in two's complement.
func (t *tree) count(slot uint32, change uint64) {
	t.held += change
	t.heldBy[slot] += uint32(change)
}

// OpenLane returns an empty lane and reserves its address space. Close releases it.
func OpenLane(cfg LaneConfig) (*Lane, error) {
	return openLane(cfg, 0, newPinSet())
}

const (
	// clearBytes is the limbo space needed to free one chain: three entries.
	clearBytes = 48
	// maxRuns limits the run numbers of a replica. Run numbers are dense, and no slot has this many blocks.
	maxRuns = 1 << 27
)

func openLane(cfg LaneConfig, id int, pins *pinSet) (*Lane, error) {
	if cfg.Reserve == 0 {
		cfg.Reserve = defaultReserve
	}
	if cfg.LimboLimit == 0 {
		cfg.LimboLimit = defaultLimbo
	}
	if cfg.EvictionLog == 0 {
		cfg.EvictionLog = defaultEvictionLog
	}
	l := &Lane{cfg: cfg, id: uint64(id), pins: pins, seed: rand.Uint64(), trees: map[treeKey]*tree{}}
	l.shared = map[uint64]sharedRecord{}
	if err := l.arena.open(cfg.Reserve); err != nil {
		return nil, fmt.Errorf("open lane %d: %w", id, err)
	}
	l.evicted.init(cfg.EvictionLog)
	l.history.init(cfg.EvictionLog)
	l.epoch.Store(1)
	l.initTable()
	return l, nil
}

// Close releases all memory. No Reader may be in use.
func (l *Lane) Close() error {
	if err := l.arena.close(); err != nil {
		return fmt.Errorf("close lane %d: %w", l.id, err)
	}
	*l = Lane{cfg: l.cfg, id: l.id, pins: l.pins}
	return nil
}

// treeOf returns the tree for k, and creates it if needed.
func (l *Lane) treeOf(k treeKey) *tree {
	if t := l.lastTree; t != nil && t.key == k {
		return t
	}
	t := l.trees[k]
	if t == nil {
		t = &tree{key: k, number: uint32(len(l.treeList))}
		if n := len(l.freeTrees); n > 0 {
			t.number, l.freeTrees = l.freeTrees[n-1], l.freeTrees[:n-1]
		} else {
			l.treeList = append(l.treeList, nil)
		}
		l.trees[k], l.treeList[t.number] = t, t
	}
	l.lastTree = t
	return t
}

// replicaOf returns the replica of slot s in t, and creates an empty one if needed.
func (l *Lane) replicaOf(t *tree, s uint32) *replicaRecord {
	if int(s) >= len(t.replicas) {
		next := make([]ref, max(int(s)+1, len(t.replicas)*3/2))
		copy(next, t.replicas)
		t.replicas = next
		t.heldBy = append(t.heldBy, make([]uint32, len(next)-len(t.heldBy))...)
	}
	r := t.replicas[s]
	if r == 0 {
		r = l.arena.alloc(replicaUnits, forRuns)
		*(*replicaRecord)(l.arena.at(r)) = replicaRecord{pack(s, t.number)}
		t.replicas[s] = r
		t.live++
	}
	return (*replicaRecord)(l.arena.at(r))
}

// Apply applies one frame, which must come from a FrameBuilder or have passed Validate. If the frame uses an
// unknown name or does not fit in memory, Apply empties the replica, marks it out of sync and calls OnFault.
func (l *Lane) Apply(f indexer.Frame) {
	if l.ticks >= reclaimTicks {
		l.reclaim(reclaimBudget)
	}
	t := l.treeOf(treeKey{lo(f[1]), hi(f[1])})
	c := l.replicaOf(t, lo(f[2]))
	before := l.heldBlocks()
	var op indexer.Op
	for off := f.Next(0, &op); off != 0; off = f.Next(off, &op) {
		l.ticks++
		if op.Kind == indexer.OpClear && op.Tier == indexer.AllTiers {
			c[2] &^= replicaOutOfSync
		}
		if c.outOfSync() {
			l.faults++
			return
		}
		if err := l.applyOp(t, c, &op); err != nil {
			l.clearReplica(t, c, indexer.AllTiers.Mask())
			t.count(c.slot(), l.heldBlocks()-before)
			c[2] |= replicaOutOfSync
			l.fault(f, err)
			return
		}
	}
	t.count(lo(f[2]), l.heldBlocks()-before)
	l.frames++
	l.maybeAudit()
}

func (l *Lane) fault(f indexer.Frame, err error) {
	l.faults++
	if l.cfg.OnFault != nil {
		h := f.Header()
		l.cfg.OnFault(h, fmt.Errorf("slot %d of group %d, partition %d, batch %d: %w",
			h.Slot, h.Group, h.Partition, indexer.LastBatch(h.Sequence), err))
	}
}

func (l *Lane) applyOp(t *tree, c *replicaRecord, op *indexer.Op) error {
	// Check for the worst case up front, because allocations cannot fail later: the content, a row or piece per
	// range, a rebuilt child table, a directory up to the run, and limbo space for a later clear.
	need := uint64(len(op.Locals))*64 + uint64(op.NumRanges())*256 + l.tableBytes() + l.chains*clearBytes
	if op.Kind == indexer.OpStore {
		if uint32(op.Run) >= maxRuns {
			return fmt.Errorf("store of run %d, %d at most: %w", op.Run, maxRuns-1, indexer.ErrUnknownName)
		}
		need += uint64(op.Run) / chunkRuns * 16
	}
	if !l.arena.hasSpace(need, max(l.tableBytes(), maxClass*unitBytes)) && !l.makeSpace(need) {
		return ErrMemory
	}
	if len(t.dumps) > 0 {
		l.preserve(t, c.slot(), op)
	}
	switch op.Kind {
	case indexer.OpStore:
		return l.storeRun(t, c, op)
	case indexer.OpClear:
		l.clearReplica(t, c, op.Tier.Mask())
		return nil
	case indexer.OpDrop:
		l.drops.begin(c.slot())
		defer l.drops.end()
	}
	for i := range op.NumRanges() {
		if err := l.changeRange(t, c, op.Kind, op.Tier, op.Range(i)); err != nil {
			return err
		}
	}
	return nil
}

// makeSpace discards the chain history and reclaims retired memory that no reader holds. It reports whether need
// bytes are then available.
func (l *Lane) makeSpace(need uint64) bool {
	l.retireHistory()
	for waiting := l.limbo.objects + 1; l.limbo.objects < waiting; {
		waiting = l.limbo.objects
		l.reclaim(reclaimBudget)
		if l.arena.hasSpace(need, max(l.tableBytes(), maxClass*unitBytes)) {
			return true
		}
	}
	return false
}

// dropTree deletes a tree without replicas, so that a long-running node does not leak the trees of removed
// models.
func (l *Lane) dropTree(t *tree) {
	delete(l.trees, t.key)
	l.treeList[t.number], l.lastTree = nil, nil
	l.freeTrees = append(l.freeTrees, t.number)
}

// Purge deletes a slot's replicas in all trees of a group. Only the goroutine that applies frames may call it.
func (l *Lane) Purge(g indexer.GroupID, s indexer.Slot) {
	for _, t := range l.treeList {
		if t != nil && t.key.group == uint32(g) && int(s) < len(t.replicas) && t.replicas[s] != 0 {
			c, before := l.replicaOf(t, uint32(s)), l.heldBlocks()
			l.clearReplica(t, c, indexer.AllTiers.Mask())
			t.count(uint32(s), l.heldBlocks()-before)
			l.arena.release(t.replicas[s], replicaUnits, forRuns)
			t.replicas[s] = 0
			if t.live--; t.live == 0 {
				l.dropTree(t)
			}
		}
	}
	l.evicted.purgeSlot(uint32(s))
}
