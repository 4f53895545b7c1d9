package send

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/sink"
	"github.com/kvcluster/kvcluster/transport"
)

// writer is the sink.Writer of one ingest loop. Written counts the frames passed to Write. Applied counts
// those that every readable replica has applied.
type writer struct {
	f        *Fanout        // immutable
	local    indexer.Writer // writes to the local index; immutable
	counts   []sendCount    // by peer index; incremented by the loop, read by Stats
	batching bool           // Coalesce was called, so frames are queued instead of sent; loop only
	packed   []byte         // reusable buffer for packed frames; loop only

	begun   atomic.Uint64 // valid Write calls that have started
	written atomic.Uint64 // valid Write calls that have finished
	acks    checkpoints   // has its own lock
	closed  atomic.Bool   // local is closed and its frames are applied
	closing atomic.Bool   // ensures that only one call of Close closes local
}

// NewWriter returns a writer for one ingest loop. Only one goroutine may use it, except that Applied is safe
// for concurrent use.
func (f *Fanout) NewWriter() sink.Writer {
	w := &writer{f: f, local: f.index.NewWriter(), counts: make([]sendCount, maxPeers)}
	f.writers.mu.Lock()
	f.writers.all = append(f.writers.all, w)
	f.writers.mu.Unlock()
	return w
}

// Write implements sink.Writer. It drops a frame of a slot that this node does not write, and counts it
// in Stats.Strayed.
func (w *writer) Write(fr indexer.Frame) error {
	t := w.f.table.Load()
	if len(fr) < frameHeader || int(uint32(fr[0])) != len(fr) {
		return fmt.Errorf("write frame: %w: %d words", indexer.ErrFrame, len(fr))
	}
	h := fr.Header()
	if int(h.Partition) >= t.partitions {
		return fmt.Errorf("write frame: %w: partition %d of %d", indexer.ErrFrame, h.Partition, t.partitions)
	}
	w.begun.Add(1)
	s := t.slots.get(h.Group, h.Slot)
	if s == nil || s.name.Incarnation != h.Incarnation || s.epoch != h.AssignmentEpoch {
		w.f.count.strayed.Add(1)
		w.written.Add(1)
		return nil
	}
	s.mu.Lock()
	if s.gone {
		s.mu.Unlock()
		w.f.count.strayed.Add(1)
		w.written.Add(1)
		return nil
	}
	// Reload the table under the slot's lock, so that the frame reaches a receiver that was just added.
	t = w.f.table.Load()
	err := s.write(w, t, h, fr)
	s.mu.Unlock()
	n := w.written.Add(1)
	if n%checkpointEvery == 0 {
		w.acks.add(w)
	}
	if err != nil {
		return fmt.Errorf("write frame: %w", err)
	}
	return nil
}

// Coalesce implements sink.Writer. After the call, frames may wait in the link and the local index until the
// caller invokes send.
func (w *writer) Coalesce() (send func()) {
	w.batching = true
	flushLocal := w.local.Coalesce()
	return func() {
		w.f.links.FlushCoalesced()
		flushLocal()
	}
}

// CoalescePeriod implements sink.Writer.
func (w *writer) CoalescePeriod() time.Duration { return w.f.links.CoalescePeriod() }

// sent counts a frame sent to p. known is the number of its blocks that were sent as references.
func (w *writer) sent(p *peer, bytes int, blocks uint64, known int) {
	c := &p.count.sent
	if p.index < len(w.counts) {
		c = &w.counts[p.index]
	}
	c.frames.Add(1)
	c.blocks.Add(blocks)
	c.known.Add(uint64(known))
	c.bytes.Add(uint64(bytes))
}

// Written implements sink.Writer.
func (w *writer) Written() uint64 { return w.written.Load() }

// Applied implements sink.Writer. It advances by whole checkpoints, so by many frames at a time.
func (w *writer) Applied() uint64 { return w.acks.applied(w) }

// Holding implements sink.Writer.
func (w *writer) Holding() bool { return w.f.holding() }

// Flush implements sink.Writer. It waits for every peer that may serve reads.
func (w *writer) Flush(ctx context.Context) error {
	target := w.written.Load()
	for wait := 50 * time.Microsecond; w.Applied() < target; wait = min(2*wait, 2*time.Millisecond) {
		if err := transport.Sleep(ctx, wait); err != nil {
			return fmt.Errorf("flush: %w", err)
		}
	}
	return nil
}

// Close implements sink.Writer. It waits at most Config.CloseTimeout for acknowledgements from peers.
func (w *writer) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), w.f.cfg.CloseTimeout)
	defer cancel()
	_ = w.Flush(ctx)
	if w.closing.Swap(true) {
		return
	}
	w.local.Close()
	// Set closed last: goroutines that wait for this writer's local frames stop waiting when they see it.
	w.closed.Store(true)
}

// awaitLocal polls until the local index has applied all of w's frames. Polling is acceptable because it is
// needed only when a slot moves to another loop, and lanes are fast.
func (w *writer) awaitLocal() {
	if w.closed.Load() {
		return // Close has waited
	}
	for m := w.local.AppendMark(nil); !w.local.Passed(m) && !w.closed.Load(); {
		time.Sleep(50 * time.Microsecond)
	}
}

const frameHeader = 6 // length of a frame's header in words; see indexer.Frame

// maxPeers is the number of peers for which each writer has its own counters. Further peers use shared ones.
const maxPeers = 64
