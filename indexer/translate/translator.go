package translate

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"unsafe"

	"github.com/kvcluster/kvcluster/indexer"
)

const (
	defaultMaxOrphanBlocks = 1 << 16
	defaultOrphanBytes     = 64 << 20
	defaultMaxTainted      = 1 << 16
)

// Translator converts the events of one slot into frames. It is not safe for concurrent use: all fields, and all
// structures that they own, belong to the goroutine that calls its methods.
type Translator struct {
	blocks    blockMap                       // engine hash to block
	scratch   *Scratch                       // buffers shared with the goroutine's other translators
	seq       uint64                         // sequence of the current or last batch
	open      bool                           // true between Begin and End
	refused   bool                           // MaxTainted was exceeded, so all stores are rejected
	pending   [indexer.NumTiers]pendingRange // per tier: the range that is not yet in a frame
	taint     map[uint64]struct{}            // tainted hashes (rule N2)
	copies    copyCounts                     // the engine's duplicate copies of blocks
	persisted *persistedCounts               // nil without Config.PersistCounts
	doubts    doubts                         // tell an heir which hashes may have uncounted copies
	hybrid    *hybrid                        // nil for full-attention models
	stats     Stats                          // counters and Held; Stats computes the other gauges

	runs       runTable       // run numbers and lengths
	parts      partTable      // partitions and their open frames
	namespaces namespaceTable // interned namespaces
	orphans    orphanTable    // blocks whose parent is not mapped
	holes      runHoles       // the hashes of removed parents

	cfg   Config              // immutable, with defaults applied
	heir  *heir               // set from Inherit until the replay ends
	loose map[uint64]struct{} // inherited hashes with an unknown path tag
	keyed keyedRoots          // roots that were stored with a salt or LoRA name

	shared        map[uint64]int    // the last hashes of shared prefixes, with the most forks that each has had
	adapterRoots  map[uint64]uint64 // by local hash: the first blocks of adapters, of which some are no longer mapped
	repeats       *repeats          // blocks that were stored twice without being counted; nil = none
	lacking       lackingCounts
	lossesAtClear uint64 // losses() when the device tier was last cleared
}

// New returns an empty translator. It panics if cfg.Partition is nil.
func New(cfg Config) *Translator {
	if cfg.Partition == nil {
		panic("translate: Config.Partition is nil")
	}
	cfg.MaxOrphanBlocks = cmp.Or(max(cfg.MaxOrphanBlocks, 0), defaultMaxOrphanBlocks)
	cfg.MaxTainted = cmp.Or(max(cfg.MaxTainted, 0), defaultMaxTainted)
	cfg.MaxBlocks = min(cmp.Or(max(cfg.MaxBlocks, 0), maxHeld), maxHeld)
	if cfg.OrphanHeadroom == nil {
		cfg.OrphanHeadroom = NewHeadroom(defaultOrphanBytes, nil)
	}
	t := &Translator{cfg: cfg, scratch: cfg.Scratch, taint: map[uint64]struct{}{}}
	if t.scratch == nil {
		t.scratch = NewScratch()
	}
	t.blocks.init(cfg.Memory, t.scratch)
	t.runs.init(cfg.Memory)
	t.namespaces.init(cfg.Lora, cfg.Salt)
	t.orphans = newOrphanTable(cfg.MaxOrphanBlocks, cfg.OrphanHeadroom)
	if cfg.KeepParents {
		t.holes.byRun = map[uint32][]hole{}
	}
	if cfg.PersistCounts {
		t.persisted = newPersistedCounts()
		t.copies.persisted = t.persisted
	}
	return t
}

// Close releases the translator's memory. The translator must not be used afterwards.
func (t *Translator) Close() {
	t.blocks.reset()
	t.hybrid.reset()
	t.runs.close()
	t.orphans.clear(indexer.AllTiers)
}

// Begin opens a batch, which the caller closes with End. sequence is the applied position that the batch's frames will
// carry. Changes that no engine batch caused also need a batch; see indexer.Sequence for their position.
func (t *Translator) Begin(sequence uint64) {
	if t.open {
		panic("translate: Begin inside a batch")
	}
	t.open = true
	t.seq = sequence
	if t.heir != nil && sequence > t.heir.last {
		t.heir = nil // the batch is new to every partition, so the replay is over
	}
	t.scratch.dropped = t.scratch.dropped[:0] // another translator may have been closed within its batch
	if t.hybrid != nil {
		t.beginHybridBatch()
	}
}

// End closes the batch and passes each frame to emit, even if an earlier call failed. It returns the joined
// errors. After an error, the run numbers that this batch emptied are never reused, because an owner may not
// know that they are free. There is at most one frame per partition, and it is valid until the next Begin of any
// translator with the same Scratch.
func (t *Translator) End(emit func(indexer.Frame) error) error {
	t.mustBeOpen()
	t.flushRanges()
	if t.hybrid != nil {
		t.refreshCheckpoints()
	}
	if r := t.repeats; r != nil && r.removed-r.swept > r.peak {
		t.sweepRepeats()
	}
	if t.doubts.queued > 0 {
		t.placeDoubts()
	}
	if t.persisted != nil && len(t.persisted.dirty) > 0 {
		t.writeRecords()
	}
	if t.hybrid != nil {
		t.endHybridBatch()
	}
	t.open = false
	var errs []error
	for _, p := range t.parts.active {
		if err := emit(t.builder(p).Frame()); err != nil {
			errs = append(errs, fmt.Errorf("frame of partition %d, batch %d: %w", t.parts.list[p].id, indexer.LastBatch(t.seq), err))
		}
	}
	t.parts.closeBatch()
	t.blocks.trimUnits()
	if len(errs) == 0 {
		t.runs.endBatch(&t.parts, t.seq, t.cfg.AwaitAck)
	} else {
		t.runs.abandonBatch()
	}
	return errors.Join(errs...)
}

// Acknowledge records that every owner has applied the frames up to and including sequence. The run numbers
// that those frames emptied become reusable (rule N4). It has an effect only with Config.AwaitAck.
func (t *Translator) Acknowledge(sequence uint64) { t.runs.acknowledge(&t.parts, sequence) }

// Lookup returns the state of a hash. A hash that is both mapped and tainted is reported as HashHeld.
func (t *Translator) Lookup(engine uint64) HashState {
	if t.blocks.find(engine) != 0 {
		return HashHeld
	}
	if t.tainted(engine) {
		return HashTainted
	}
	if t.orphans.has(engine) {
		return HashOrphan
	}
	return HashUnknown
}

// OnDevice reports whether a hash is mapped and held in the device tier.
func (t *Translator) OnDevice(engine uint64) bool { return t.tiersOf(engine).Has(indexer.Device) }

// Extends reports whether a store below a hash would continue an earlier store, instead of branching off. That is so if
// the hash is the last position of its run, or an orphan.
func (t *Translator) Extends(engine uint64) bool {
	id := t.blocks.find(engine)
	if id == 0 {
		return t.orphans.has(engine)
	}
	return t.blocks.pos(id) == t.runOf(id).length()-1
}

// Stats returns a snapshot of the counters and gauges.
func (t *Translator) Stats() Stats {
	s := t.stats
	s.Mapped = uint64(t.blocks.len())
	s.Runs = uint64(t.runs.live)
	s.Orphans = uint64(t.orphans.len())
	s.OrphanBytes = uint64(t.orphans.bytes())
	s.Tainted = uint64(len(t.taint))
	s.Loose = uint64(len(t.loose))
	s.Lacking = slices.Max(t.lacking[:]) + s.Orphans
	s.Refused = t.refused
	if t.hybrid != nil {
		s.Held[indexer.DeviceCheckpoint] = 0
		s.Held[indexer.HostCheckpoint] = 0
	}
	s.HeapBytes = 16*uint64(len(t.taint)+t.copies.len()+len(t.keyed.blocks)+len(t.doubts.parts)+len(t.adapterRoots)) + t.persisted.bytes()
	s.HeapBytes += t.holes.bytes()
	t.repeats.addTo(&s)
	s.Bytes = uint64(unsafe.Sizeof(*t)) + t.blocks.bytes() + t.runs.bytes() + t.parts.bytes() + s.OrphanBytes + s.HeapBytes + t.hybrid.bytes()
	s.HeapBytes += t.hybrid.heapBytes()
	return s
}

func (t *Translator) mustBeOpen() {
	if !t.open {
		panic("translate: event outside a batch")
	}
}

func (t *Translator) tainted(h uint64) bool {
	_, ok := t.taint[h]
	return ok
}

// count adds an event's outcome to the counters.
func (t *Translator) count(out *Outcome) {
	s := &t.stats
	s.Stored += uint64(out.Stored)
	s.Claimed += uint64(out.Claimed)
	s.Trimmed += uint64(out.Trimmed)
	s.Attached += uint64(out.Attached)
	s.Orphaned += uint64(out.Orphaned)
	s.Forgotten += uint64(out.Forgotten)
	s.Dropped += uint64(out.Dropped)
	s.Unknown += uint64(out.Unknown)
	s.Uncredited += uint64(out.Uncredited)
	s.OrphansLost += uint64(out.OrphansLost)
	s.Shed += uint64(out.Shed)
	if out.Err != nil {
		s.Rejected++
	}
}
