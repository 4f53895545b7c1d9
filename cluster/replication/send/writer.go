package send

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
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

// Footprint returns the memory that Write accesses for the slot's next frame, so that the caller can prefetch
// it. It assumes that the frame has the same partition as the previous one.
func (w *writer) Footprint(g indexer.GroupID, number indexer.Slot) (f cpucache.Footprint) {
	t := w.f.table.Load()
	s := t.slots.get(g, number)
	if s == nil {
		return f
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := s.latest
	cpucache.Add(&f, &s.name)
	cpucache.Add(&f, &s.touched)
	cpucache.Add(&f, &s.replicas)
	cpucache.Add(&f, &s.local)
	cpucache.Add(&f, &s.touched[p/64])
	cpucache.Add(&f, &s.position[p])
	cpucache.Add(&f, &s.written[p])
	for _, pe := range t.routes(s, p) {
		if c := s.live(pe); c != nil {
			cpucache.Add(&f, &c.sess)
			cpucache.Add(&f, &c.open[p/64])
		}
		if pe.self() {
			w.f.owner.AddFootprint(&f, s.header(indexer.PartitionID(p), 0))
		}
	}
	return f
}

// AppendCursor sends a slot's cursor to all nodes with open replicas of it, after the frames written so far.
// The next ingest node resumes the stream from that cursor.
func (f *Fanout) AppendCursor(c wire.Cursor) {
	f.QueueCursor(c)
	f.links.Flush()
}

// QueueCursor is AppendCursor for an event loop, which flushes its writer soon afterwards. Every node has some
// replica of a slot, if only an empty one, so the cursors of many slots must share a message.
func (f *Fanout) QueueCursor(c wire.Cursor) {
	t := f.table.Load()
	s := t.slots.get(c.Group, c.Slot)
	if s == nil || s.name != c.SlotIncarnation || s.epoch != c.AssignmentEpoch {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone {
		return
	}
	s.cursor = c
	var payload []byte
	for _, pe := range f.peers.all() {
		cp := s.live(pe)
		if cp == nil || cp.open.empty() {
			continue
		}
		if pe.self() {
			f.owner.CursorLocal(c)
			continue
		}
		if payload == nil {
			payload = wire.AppendCursor(nil, c)
		}
		f.control(cp.sess, payload, f.links.Queue)
	}
}

// sendCursor sends the latest cursor to a peer whose replicas were just opened. Otherwise a failover could
// not resume from that peer until the stream produced another cursor. The caller holds s.mu.
func (s *slot) sendCursor(pe *peer, sess *session) {
	switch {
	case s.cursor.Incarnation == 0:
	case pe.self():
		s.f.owner.CursorLocal(s.cursor)
	default:
		s.f.sendControl(sess, wire.AppendCursor(nil, s.cursor))
	}
}
