package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

func groupOf(w uint64) indexer.GroupID { return indexer.GroupID(uint32(w)) }
func slotOf(w uint64) indexer.Slot     { return indexer.Slot(w >> 32) }

// rebuildFrameWords limits the frames that rebuild a replica to 512 KiB.
const rebuildFrameWords = 1 << 16

// loadFactor is the memory that loading a dump takes, over its size: itself, its paths and its blocks in the index.
const loadFactor = 3

// unmeasuredBytes of memory are filled between two measurements, because one costs as much as loading a small slot.
const unmeasuredBytes = 1 << 20

// Loaded describes a snapshot whose content is in the index but not yet registered with the owner. The zero
// value stands for a node without a snapshot. A Loaded is not safe for concurrent use.
type Loaded struct {
	Header Header
	Slots  []Kept // the loaded slots; Keep resets it
	Result Result
	// Rejected is the path of a snapshot that could not be used, or "".
	Rejected string
	index    indexer.Index
	writer   indexer.Writer               // open until Keep or Close; nil if nothing was loaded
	indexErr error                        // a failure of the index, as opposed to one of the file
	b        indexer.FrameBuilder         // reused for all frames
	seen     map[indexer.PartitionID]bool // of the current slot
}

// Kept describes the loaded replicas of one slot.
type Kept struct {
	wire.SlotIncarnation
	Cursor           wire.Cursor
	AppliedPositions []wire.AppliedPosition       // their applied positions
	Filled           map[indexer.PartitionID]bool // partitions whose replica has content; a small cache fills few
	Blocks           uint64                       // in all of them
}

// Load reads the snapshot in dir, if there is one, into the index. The file must match the cluster ID, server
// ID and number of partitions in h; Partitions may be 0 if it is not known yet.
//
// An unusable file is logged and renamed to BadName, and leaves nothing in the index. Load returns an error
// only if ctx ends or the index fails. The caller must not serve queries from the loaded replicas until a
// failover has put them in sync.
//
// free returns the remaining bytes of the memory budget. Load omits the slots that do not fit, without holding them in
// memory, and counts them in Result.Skipped.
func Load(ctx context.Context, dir Dir, h Header, index indexer.Index, log *slog.Logger, free func() int64) (*Loaded, error) {
	path := dir.Path(FileName)
	_ = dir.Remove(tmpName) // left by a process that was killed during Save
	l := &Loaded{index: index, seen: map[indexer.PartitionID]bool{}}
	start := time.Now()
	file, err := dir.Open(FileName)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		defer file.Close()
		err = l.read(ctx, file, h, free)
	}
	if err == nil {
		l.Result.Path, l.Result.Took = path, time.Since(start)
		l.Result.Bytes, _ = file.Seek(0, io.SeekCurrent)
		return l, nil
	}
	if cerr := l.discard(ctx); cerr != nil {
		return nil, fmt.Errorf("load %s: %w", path, errors.Join(err, cerr))
	}
	if other := errors.Join(ctx.Err(), l.indexErr); other != nil {
		return nil, fmt.Errorf("load %s: %w", path, other)
	}
	aside := dir.Path(BadName)
	if rerr := dir.Rename(FileName, BadName); rerr != nil {
		aside = "nowhere: " + rerr.Error()
	}
	log.Error("the index snapshot cannot be used; replicas will be resynced from other nodes", "file", path, "moved_to", aside, "error", err)
	return &Loaded{index: index, Rejected: path}, nil
}

// read reads the file twice. The first pass only verifies it, so that a damaged file does not reach the index.
func (l *Loaded) read(ctx context.Context, file io.ReadSeeker, want Header, free func() int64) error {
	head := func(h Header) error {
		if h.ClusterID != want.ClusterID || h.ServerID != want.ServerID || want.Partitions != 0 && h.Partitions != want.Partitions {
			return fmt.Errorf("%w: it is of server %q in cluster %q with %d partitions, this is server %q in cluster %q",
				ErrForeign, h.ServerID, h.ClusterID, h.Partitions, want.ServerID, want.ClusterID)
		}
		l.Header = h
		return nil
	}
	if err := scan(file, head, func(int) bool { return false }, func(Slot) error { return ctx.Err() }); err != nil {
		return err
	}
	if _, err := file.Seek(0, 0); err != nil {
		return err
	}
	l.writer = l.index.NewWriter()
	seen := map[wire.SlotIncarnation]bool{}
	fits := true
	var allowance int64
	admit := func(bytes int) bool {
		need := loadFactor * int64(bytes)
		if need > allowance {
			allowance = min(free(), need+unmeasuredBytes)
		}
		if fits = need <= allowance; fits {
			allowance -= need
		}
		return fits
	}
	if err := scan(file, head, admit, func(s Slot) error {
		at := wire.SlotIncarnation{Group: s.Group, Slot: s.Slot}
		if seen[at] || s.Incarnation == 0 {
			return fmt.Errorf("%w: slot %d of group %d comes twice, or has no incarnation", ErrDamaged, s.Slot, s.Group)
		}
		seen[at] = true
		if err := ctx.Err(); err != nil {
			return err
		}
		if !fits {
			l.Result.Skipped++
			return nil
		}
		return l.slot(s)
	}); err != nil {
		return err
	}
	l.indexErr = l.writer.Flush(ctx)
	return l.indexErr
}

// slot rebuilds the replicas of one slot in the index.
func (l *Loaded) slot(s Slot) error {
	replicas, err := wire.DecodeReplicas(s.Dump)
	if err != nil {
		return fmt.Errorf("%w: %v: %w", ErrDamaged, s.SlotIncarnation, err)
	}
	k := Kept{SlotIncarnation: s.SlotIncarnation, Cursor: s.Cursor, Filled: map[indexer.PartitionID]bool{}}
	l.Slots = append(l.Slots, k) // before the first frame, so that discard purges a partly loaded slot
	k.AppliedPositions = make([]wire.AppliedPosition, 0, len(replicas))
	clear(l.seen)
	for _, c := range replicas {
		if uint32(c.Partition) >= l.Header.Partitions || l.seen[c.Partition] || !c.Open {
			return fmt.Errorf("%w: partition %d of %v", ErrDamaged, c.Partition, s.SlotIncarnation)
		}
		l.seen[c.Partition] = true
		k.AppliedPositions = append(k.AppliedPositions, wire.AppliedPosition{Partition: c.Partition, AssignmentEpoch: c.AssignmentEpoch, Sequence: c.Sequence})
		if len(c.Extents) == 0 {
			continue
		}
		k.Filled[c.Partition] = true
		h := indexer.Header{Group: s.Group, Partition: c.Partition, Slot: s.Slot, Incarnation: s.Incarnation, AssignmentEpoch: c.AssignmentEpoch, Sequence: c.Sequence}
		if err := wire.Rebuild(&l.b, h, c.Extents, rebuildFrameWords, func(_, _ bool, f indexer.Frame) error {
			l.indexErr = l.writer.Write(f)
			return l.indexErr
		}); err != nil {
			return fmt.Errorf("%w: partition %d of %v: %w", ErrDamaged, c.Partition, s.SlotIncarnation, err)
		}
		k.Blocks += blocks(c.Extents)
	}
	if len(replicas) != s.Replicas {
		return fmt.Errorf("%w: %d of %d replicas of %v", ErrDamaged, len(replicas), s.Replicas, s.SlotIncarnation)
	}
	l.Slots[len(l.Slots)-1] = k
	l.Result.Blocks += k.Blocks
	l.Result.Slots++
	l.Result.Replicas += len(replicas)
	return nil
}

// discard purges all loaded slots from the index.
func (l *Loaded) discard(ctx context.Context) error {
	if l.writer == nil {
		return nil
	}
	err := l.writer.Flush(ctx)
	l.writer.Close()
	l.writer = nil
	for _, k := range l.Slots {
		err = errors.Join(err, l.index.Purge(ctx, k.Group, k.Slot))
	}
	l.Slots = nil
	return err
}

// Fate decides what to keep of a loaded slot. alive reports whether the incarnation is still current, and held
// whether this node should hold a partition of it.
type Fate func(wire.SlotIncarnation) (alive bool, held func(indexer.PartitionID) bool)

// Keep passes the replicas that fate selects to enter (receive.Owner.Keep), which reports whether it accepted the
// slot. It removes all other loaded content from the index, and returns the number of replicas kept.
//
// Call it once, with a fate from a log state in which this process is a member. Incarnations that end later
// are purged in the usual way.
func (l *Loaded) Keep(ctx context.Context, fate Fate, enter func(Kept) bool) (int, error) {
	if l.writer == nil {
		return 0, nil
	}
	var ended []Kept
	n := 0
	for _, k := range l.Slots {
		alive, held := fate(k.SlotIncarnation)
		if !alive {
			ended = append(ended, k)
			continue
		}
		positions := k.AppliedPositions[:0]
		for _, x := range k.AppliedPositions {
			if held(x.Partition) {
				positions = append(positions, x)
				continue
			}
			if !k.Filled[x.Partition] {
				continue
			}
			l.b.Reset(indexer.Header{Group: k.Group, Partition: x.Partition, Slot: k.Slot, Incarnation: k.Incarnation, AssignmentEpoch: x.AssignmentEpoch, Sequence: x.Sequence})
			l.b.Clear(indexer.AllTiers)
			if err := l.writer.Write(l.b.Frame()); err != nil {
				return n, fmt.Errorf("drop partition %d of %v: %w", x.Partition, k.SlotIncarnation, err)
			}
		}
		k.AppliedPositions = positions
		if !enter(k) {
			ended = append(ended, k)
			continue
		}
		n += len(positions)
	}
	err := l.writer.Flush(ctx)
	l.writer.Close()
	l.writer, l.Slots = nil, nil
	for _, k := range ended {
		err = errors.Join(err, l.index.Purge(ctx, k.Group, k.Slot))
	}
	return n, err
}

// Close releases the index writer if Keep was not called. The content stays, so the caller must close the index.
func (l *Loaded) Close() {
	if l.writer != nil {
		l.writer.Close()
		l.writer = nil
	}
}
