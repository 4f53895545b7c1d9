package send

import (
	"errors"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/transport/link"
)

// slot is the sender's state for one incarnation of a slot in one assignment epoch, including the state of
// its replicas on all receivers.
//
// mu orders the slot's frames, fences and final resync messages. Its holder never waits for the network.
// It may wait for the local index: for space in a lane's ring, for a dump, or for frames to be applied.
type slot struct {
	// Immutable after construction.
	f      *Fanout
	name   wire.SlotIncarnation // group, slot ID and incarnation
	epoch  uint64               // the stream's assignment epoch
	stripe shard.Stripe         // the stream's stripe
	since  time.Time            // when this node became the slot's writer

	suspect bool // it is listed in Fanout.suspects, whose lock guards this

	mu      sync.Mutex // guards all fields below
	gone    bool       // this node no longer writes the slot
	retired bool       // Raft has ended the incarnation, but its last frames may still arrive
	// fresh is true if untouched partitions are known to be empty on all nodes. It is false until Adopt for an
	// incarnation that another process may have written.
	fresh    bool
	touched  set        // partitions that have had a frame or may have earlier content
	blank    set        // adopted partitions that have never had a frame; nil = none
	position []uint64   // by partition: sequence of the latest frame
	latest   int        // partition of the latest frame
	written  []uint32   // by partition: words of frames since TakeWritten
	replicas []replicas // by peer index
	// pend buffers the frames of partitions that have never had an open replica, for the first reachable receiver.
	pend pending

	// cursor is the latest cursor sent to the owners. Replicas that open later receive it then.
	cursor wire.Cursor

	// local is the writer that last wrote a frame of the slot to the local index. localCount counts those
	// frames across all writers, so that dumpOne can detect new ones.
	local      *writer
	localCount uint64

	renewAt time.Time // when Renew may be called again
}

// replicas is the state of a slot's replicas on one peer. The slot's lock guards it.
//
//	         Open, Carry                       Close, end of session
//	closed ------------------> open ----------------------------------> closed
//	   \--- fence or dump ---> buffering --- end of the resync ---> open
//
// A partition is in at most one of open and buffering. It is closed if it is in neither.
type replicas struct {
	sess      *session // open and buffering are valid only while this is the peer's current session
	open      set      // partitions that are in sync and receive frames
	buffering set      // partitions whose frames are queued in resync
	resync    *resync  // the running resync to the peer; nil = none
	// had lists the partitions for which the peer may hold content, in sync or not. It refers to the process
	// with the ID boot, and is recomputed when the peer restarts.
	had  set
	boot uint64
	// freed lists the partitions that were removed from had by messages of sess up to number freedBy. They return
	// to had if the session ends before it has acknowledged those messages.
	freed   set
	freedBy uint64

	retryAt time.Time     // earliest start of the next resync
	backoff time.Duration // delay after the last failed resync
}

// replicasAt returns the state of the slot's replicas on p, creating it if necessary. If p's session has
// changed, all replicas become closed. The caller holds s.mu.
func (s *slot) replicasAt(p *peer) *replicas {
	for len(s.replicas) <= p.index {
		s.replicas = append(s.replicas, replicas{})
	}
	c := &s.replicas[p.index]
	cur := p.cur.Load()
	if c.open == nil {
		n := 64 * len(s.touched)
		c.open, c.buffering, c.had, c.freed = newSet(n), newSet(n), newSet(n), newSet(n)
	} else if c.sess != cur {
		clear(c.open)
		clear(c.buffering)
		if c.sess != nil && c.sess.acked.Load() < c.freedBy {
			c.had.or(c.freed)
		}
		clear(c.freed)
		c.retryAt, c.backoff = time.Time{}, 0
	}
	c.sess = cur
	if cur != nil && c.boot != cur.id.ReceiverBoot {
		c.boot = cur.id.ReceiverBoot
		copy(c.had, s.f.table.Load().mayHave(p))
		c.had.and(s.touched)
	}
	return c
}

// live returns the state of the slot's replicas on p, or nil unless that state belongs to p's current,
// unbroken session. The caller holds s.mu.
func (s *slot) live(p *peer) *replicas {
	if p.index >= len(s.replicas) {
		return nil
	}
	c := &s.replicas[p.index]
	if c.sess == nil || c.sess != p.cur.Load() || c.sess.broken.Load() {
		return nil
	}
	return c
}

// write sends a frame to all open replicas and buffers it for running resyncs. The caller holds s.mu.
func (s *slot) write(w *writer, t *table, h indexer.Header, fr indexer.Frame) (err error) {
	p := int(h.Partition)
	if !s.touched.has(p) {
		s.firstTouch(t, p)
	}
	if s.position[p] == 0 && s.blank != nil && s.blank.has(p) {
		s.blank.del(p)
		if !s.openAnywhere(t, p) {
			s.pendFrom(p)
		}
	}
	s.position[p] = h.Sequence
	s.latest = p
	s.written[p] += uint32(len(fr))
	var kept []byte // the frame encoded as a resync message, on first use
	var blocks uint64
	for _, pe := range t.routes(s, p) {
		c := s.live(pe)
		if c == nil {
			continue
		}
		switch {
		case c.open.has(p):
			if pe.self() {
				err = errors.Join(err, s.writeLocal(w, c, h, fr))
				continue
			}
			if blocks == 0 {
				blocks = storedBlocks(fr)
			}
			s.sendFrame(w, pe, c, p, fr, blocks)
		case c.buffering.has(p) && c.resync != nil:
			if kept == nil {
				kept = wire.AppendResync(nil, false, false, fr)
			}
			c.resync.buffer(bufferedFrame{h.Partition, kept})
		}
	}
	if s.pend.parts != nil && s.pend.parts.has(p) {
		if kept == nil {
			kept = wire.AppendResync(nil, false, false, fr)
		}
		if !s.f.enqueue(&s.pend.queue, bufferedFrame{h.Partition, kept}) {
			s.f.count.overflows.Add(1)
			s.dropPending()
		}
	}
	return err
}

// writeLocal writes a frame to the local replica. The caller holds s.mu.
func (s *slot) writeLocal(w *writer, c *replicas, h indexer.Header, fr indexer.Frame) error {
	if !s.f.owner.NoteLocal(h) {
		c.open.del(int(h.Partition)) // the Owner has taken the replica out of sync
		s.f.wakeFor(s)
		return nil
	}
	if s.local != w {
		if s.local != nil {
			s.local.awaitLocal()
		}
		s.local = w
	}
	if err := w.local.Write(fr); err != nil {
		return err
	}
	s.localCount++
	return nil
}

// sendFrame sends a frame to an open replica on a peer. The caller holds s.mu.
func (s *slot) sendFrame(w *writer, pe *peer, c *replicas, p int, fr indexer.Frame, blocks uint64) {
	n, bytes, known, err := c.sess.sendFrame(w, fr)
	if err == nil {
		c.sess.sent(n)
		w.sent(pe, bytes, blocks, known)
		return
	}
	pe.count.sendErrors.Add(1)
	if !errors.Is(err, link.ErrTooLarge) {
		s.f.markBroken(c.sess)
		return
	}
	// The frame is too large for the link. Close the replica, so that a resync sends it in smaller frames.
	one := newSet(64 * len(s.touched))
	one.add(p)
	s.close(pe, one)
	s.f.wakeFor(s)
}

// storedBlocks counts the blocks in a frame's store operations.
func storedBlocks(fr indexer.Frame) (n uint64) {
	var op indexer.Op
	for off := fr.Next(0, &op); off != 0; off = fr.Next(off, &op) {
		n += uint64(len(op.Locals))
	}
	return n
}

// markBroken marks a session as unusable after a failed send, before the link reports its end.
func (f *Fanout) markBroken(s *session) {
	s.broken.Store(true)
	s.changed.Notify()
}

// header returns the frame header for partition p of the slot.
func (s *slot) header(p indexer.PartitionID, sequence uint64) indexer.Header {
	return indexer.Header{Group: s.name.Group, Partition: p, Slot: s.name.Slot, Incarnation: s.name.Incarnation, AssignmentEpoch: s.epoch, Sequence: sequence}
}

// sendControl sends a message other than a live frame, and reports whether the link accepted it.
func (f *Fanout) sendControl(s *session, payload []byte) bool {
	return f.control(s, payload, f.links.Send)
}

func (f *Fanout) control(s *session, payload []byte, send func(link.Session, []byte) (uint64, error)) bool {
	n, err := send(s.id, payload)
	if err != nil {
		if !errors.Is(err, link.ErrTooLarge) { // that error does not end the session, so it would stay broken forever
			f.markBroken(s)
		}
		return false
	}
	s.sent(n)
	s.peer.count.control.Add(uint64(len(payload)))
	return true
}
