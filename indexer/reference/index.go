package reference

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
)

// DefaultEvictionLog is the default of Config.EvictionLog.
const DefaultEvictionLog = 1 << 16

// Config configures an Index. The zero value is valid.
type Config struct {
	// EvictionLog is the number of dropped blocks that Explain remembers. 0 selects DefaultEvictionLog, and
	// a negative number disables the log.
	EvictionLog int
	// OnFault, if set, is called for every frame that closes a replica. It runs with the index locked, so it
	// must not block or call the index. Malformed frames are reported only by Write's error.
	OnFault indexer.FaultHandler
}

// Index is the reference index. All methods may be called from any goroutine.
type Index struct {
	onFault indexer.FaultHandler // immutable after New; may be nil

	// mu guards the fields inside it and everything that they point to.
	mu struct {
		sync.RWMutex
		closed    bool                                         // Close was called
		trees     map[treeKey]*tree                            // trees that have at least one node
		replicas  map[replicaKey]*replica                      // created by their first frame, deleted by Purge
		bySlot    map[slotKey]map[indexer.PartitionID]*replica // the same replicas, indexed for Purge
		evictions evictionLog                                  // recent evictions, for Explain
		held      [indexer.NumTiers]uint64                     // covered (slot, position) pairs per tier
		distinct  uint64                                       // positions that at least one slot covers
		nodes     uint64                                       // nodes in all trees, without roots
		names     uint64                                       // live names in all replicas
		frames    uint64                                       // frames applied without a fault
		faults    uint64                                       // malformed, faulty and ignored frames
	}
}

var _ indexer.Index = (*Index)(nil)

type treeKey struct {
	group     indexer.GroupID
	partition indexer.PartitionID
}

type replicaKey struct {
	treeKey
	slot indexer.Slot
}

type slotKey struct {
	group indexer.GroupID
	slot  indexer.Slot
}

// New returns an empty index.
func New(c Config) *Index {
	x := &Index{onFault: c.OnFault}
	size := c.EvictionLog
	if size == 0 {
		size = DefaultEvictionLog
	}
	x.mu.evictions.limit = max(size, 0)
	x.reset()
	return x
}

func (x *Index) reset() {
	x.mu.trees = map[treeKey]*tree{}
	x.mu.replicas = map[replicaKey]*replica{}
	x.mu.bySlot = map[slotKey]map[indexer.PartitionID]*replica{}
	x.mu.evictions.reset()
	x.mu.held = [indexer.NumTiers]uint64{}
	x.mu.distinct, x.mu.nodes, x.mu.names = 0, 0, 0
}

// NewWriter implements indexer.Index.
func (x *Index) NewWriter() indexer.Writer { return &writer{index: x} }

// NewReader implements indexer.Index.
func (x *Index) NewReader() indexer.Reader { return &reader{index: x} }

// Purge implements indexer.Index.
func (x *Index) Purge(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("purge slot %d of group %d: %w", s, g, err)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed {
		return fmt.Errorf("purge slot %d of group %d: %w", s, g, indexer.ErrClosed)
	}
	for p, c := range x.mu.bySlot[slotKey{g, s}] {
		x.clearAll(c)
		delete(x.mu.replicas, replicaKey{treeKey{g, p}, s})
	}
	delete(x.mu.bySlot, slotKey{g, s})
	x.mu.evictions.forgetSlot(g, s)
	return nil
}

// Stats implements indexer.Index.
func (x *Index) Stats() indexer.Stats {
	x.mu.RLock()
	defer x.mu.RUnlock()
	s := indexer.Stats{
		Held: x.mu.held, Distinct: x.mu.distinct, Stored: x.mu.nodes, Chains: x.mu.nodes,
		Frames: x.mu.frames, Faults: x.mu.faults,
		// Bytes are estimates, because the Go runtime does not report heap usage per data structure.
		Bytes: map[string]uint64{"nodes": 200 * x.mu.nodes, "names": 17 * x.mu.names},
		Lanes: []indexer.LaneStats{{CPU: -1, Frames: x.mu.frames}},
	}
	for _, c := range x.mu.replicas {
		if len(c.runs) > 0 {
			s.Slots++
		}
	}
	return s
}

// PartitionBlocks implements indexer.Index.
func (x *Index) PartitionBlocks(_ context.Context, blocks []uint64) error {
	x.mu.RLock()
	defer x.mu.RUnlock()
	if x.mu.closed {
		return fmt.Errorf("blocks of partitions: %w", indexer.ErrClosed)
	}
	for k, t := range x.mu.trees {
		if int(k.partition) < len(blocks) {
			for _, held := range t.held {
				blocks[k.partition] += uint64(held)
			}
		}
	}
	return nil
}

// ReplicaBlocks implements indexer.Index.
func (x *Index) ReplicaBlocks(context.Context) (sizes []indexer.ReplicaSize, _ error) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	if x.mu.closed {
		return nil, fmt.Errorf("blocks of replicas: %w", indexer.ErrClosed)
	}
	for k, t := range x.mu.trees {
		for slot, held := range t.held {
			if held > 0 {
				sizes = append(sizes, indexer.ReplicaSize{Group: k.group, Partition: k.partition, Slot: slot, Blocks: held})
			}
		}
	}
	return sizes, nil
}

// AppendProgress implements indexer.Index. The index has no lanes.
func (x *Index) AppendProgress(dst []indexer.Progress) []indexer.Progress { return dst }

// NextUses implements indexer.Index. The index samples no query.
func (x *Index) NextUses(ctx context.Context) ([]indexer.Use, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// Close implements indexer.Index.
func (x *Index) Close() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed {
		return fmt.Errorf("close index: %w", indexer.ErrClosed)
	}
	x.mu.closed = true
	x.reset()
	return nil
}

// writer applies each frame before Write returns, so Applied always equals Written.
type writer struct {
	index   *Index
	written atomic.Uint64 // frames for which Write returned nil
}

// Write implements indexer.Writer.
func (w *writer) Write(f indexer.Frame) error {
	if err := w.index.write(f); err != nil {
		return err
	}
	w.written.Add(1)
	return nil
}

// Written implements indexer.Writer.
func (w *writer) Written() uint64 { return w.written.Load() }

// Applied implements indexer.Writer.
func (w *writer) Applied() uint64 { return w.written.Load() }

// Flush implements indexer.Writer.
func (w *writer) Flush(ctx context.Context) error { return ctx.Err() }

// Coalesce implements indexer.Writer. Write applies its frame, so none waits for a flush.
func (w *writer) Coalesce() (flush func()) { return func() {} }

// AppendMark implements indexer.Writer.
func (w *writer) AppendMark(dst []uint64) []uint64 { return append(dst, w.Written()) }

// Passed implements indexer.Writer.
func (w *writer) Passed(mark []uint64) bool { return w.Applied() >= mark[0] }

// Close implements indexer.Writer.
func (w *writer) Close() {}
