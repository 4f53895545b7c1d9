package sim

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
)

// watched wraps an index. It checks the order of written frames and lets the driver query the index.
type watched struct {
	indexer.Index
	wrong         func(problem string)   // reports a failed check
	beforeCapture atomic.Pointer[func()] // if set, it stands for the time that a large replica takes
	mu            struct {
		sync.Mutex
		reader    indexer.Reader // nil once the index is closed
		positions positions
	}
}

func newWatched(x indexer.Index, wrong func(problem string)) *watched {
	w := &watched{Index: x, wrong: wrong}
	w.mu.reader, w.mu.positions = x.NewReader(), positions{}
	return w
}

// holdsFirst reports whether a slot has the first block of a query on its device. A closed index holds nothing.
func (x *watched) holdsFirst(q indexer.Query, slot indexer.Slot) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.reader != nil && x.mu.reader.Explain(q, slot, nil)[0].Tiers.Has(indexer.Device)
}

// Close implements indexer.Index.
func (x *watched) Close() error {
	x.mu.Lock()
	x.mu.reader.Close()
	x.mu.reader = nil
	x.mu.Unlock()
	return x.Index.Close()
}

// Capture implements indexer.Index.
func (x *watched) Capture(ctx context.Context, g indexer.GroupID, s indexer.Slot, partitions []indexer.PartitionID) (indexer.Captured, error) {
	if wait := x.beforeCapture.Load(); wait != nil {
		(*wait)()
	}
	return x.Index.Capture(ctx, g, s, partitions)
}

// NewWriter implements indexer.Index.
func (x *watched) NewWriter() indexer.Writer {
	return watchedWriter{x.Index.NewWriter(), x}
}

type watchedWriter struct {
	indexer.Writer
	x *watched
}

// Write implements indexer.Writer.
func (w watchedWriter) Write(f indexer.Frame) error {
	w.x.mu.Lock()
	problem := w.x.mu.positions.follow(f)
	w.x.mu.Unlock()
	if problem != "" {
		w.x.wrong(problem)
	}
	return w.Writer.Write(f)
}

// Passed implements indexer.Writer. In both indexes, a mark has the number of frames of each lane.
func (w watchedWriter) Passed(mark []uint64) bool {
	if !w.Writer.Passed(mark) {
		return false
	}
	var marked uint64
	for _, frames := range mark {
		marked += frames
	}
	if applied := w.Applied(); applied < marked {
		w.x.wrong(fmt.Sprintf("a mark of %d frames has passed, but only %d are applied", marked, applied))
	}
	return true
}

// positions has the applied position of each replica. The key is the frame header with zero AssignmentEpoch and
// Sequence.
type positions map[indexer.Header]position

type position struct {
	epoch, sequence uint64
	resync          bool // the frame began with a clear, so more frames of a dump may follow at this position
}

// follow records a replica's next frame and returns a problem, or "". No frame may come from an ingest node
// whose successor has written (rule L3). Between resyncs, each batch must arrive once, in order and in one
// frame (rules L1, T4).
func (l positions) follow(f indexer.Frame) string {
	var first indexer.Op
	if f.Next(0, &first) == 0 {
		return ""
	}
	h := f.Header()
	now := position{h.AssignmentEpoch, h.Sequence, first.Kind == indexer.OpClear && first.Tier == indexer.AllTiers}
	h.AssignmentEpoch, h.Sequence = 0, 0
	before, what := l[h], ""
	switch {
	case now.epoch < before.epoch:
		what = "an earlier assignment epoch"
	case now.resync || now.sequence > before.sequence:
		l[h] = now
		return ""
	case now.sequence < before.sequence:
		what = "an earlier batch"
	case before.resync, now.sequence&indexer.MaxSince == indexer.MaxSince: // the counter of frames between two batches saturates at MaxSince
		l[h] = position{now.epoch, now.sequence, before.resync}
		return ""
	default:
		what = "the same batch"
	}
	return fmt.Sprintf("slot %d of incarnation %d, partition %d: a frame of %s, %+v behind %+v", h.Slot, h.Incarnation, h.Partition, what, now, before)
}
