package send

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/transport/link"
)

// send sends one resync message, and then blocks while the session's resync window is full.
func (rs *resync) send(ctx context.Context, payload []byte) error {
	n, err := rs.f.links.Send(rs.sess.id, payload)
	if errors.Is(err, link.ErrTooLarge) {
		// The session is still usable. The retry starts from a dump, which is split into smaller frames.
		return fmt.Errorf("frame of a resync: %w", err)
	}
	if err != nil {
		rs.f.markBroken(rs.sess)
		return fmt.Errorf("%w: %w", errLost, err)
	}
	rs.sess.sent(n)
	rs.target.count.resyncFrames.Add(1)
	rs.target.count.resyncBytes.Add(uint64(len(payload)))
	rs.sess.resyncs.Lock()
	rs.sess.resyncs.OnSend(time.Duration(rs.f.clock()), n, len(payload))
	rs.sess.resyncs.Unlock()
	return rs.awaitWindow(ctx, rs.f.cfg.ResyncWindow*max(1, rs.target.activeResyncs.Load()))
}

// windowOpen passes a session's acknowledgements to its resync window, and reports whether more may be sent.
func (f *Fanout) windowOpen(s *session, most int64) bool {
	s.resyncs.Lock()
	defer s.resyncs.Unlock()
	s.resyncs.OnAck(time.Duration(f.clock()), s.acked.Load())
	return s.resyncs.Open(most)
}

// buffered returns the queue of frames that the dump does not contain. The caller holds the slot's lock.
func (rs *resync) buffered() *queue {
	if rs.from == fromPending {
		return &rs.s.pend.queue
	}
	return &rs.queue
}

// maxLockedSendBytes is the most buffered data that a resync sends with the slot locked. Sending it takes
// less than a millisecond.
const maxLockedSendBytes = 64 << 10

// finish sends buffered frames without the slot's lock until at most maxLockedSendBytes remain. It then sends
// the remainder and opens the replicas with the lock held.
func (rs *resync) finish(ctx context.Context) error {
	s := rs.s
	for sent := 0; ; {
		s.mu.Lock()
		if err := rs.abortErr(); err != nil {
			s.mu.Unlock()
			return err
		}
		more := rs.buffered().frames[sent:]
		left := 0
		for _, e := range more {
			left += len(e.payload)
		}
		if left <= maxLockedSendBytes {
			err := rs.close(more)
			s.mu.Unlock()
			return err
		}
		more = append([]bufferedFrame(nil), more...)
		s.mu.Unlock()
		for _, e := range more {
			if rs.parts.has(int(e.p)) {
				if err := rs.send(ctx, e.payload); err != nil {
					return err
				}
			}
		}
		sent += len(more)
	}
}

// open records that the target's replicas are in sync. The caller holds the slot's lock.
func (rs *resync) open() {
	c := &rs.s.replicas[rs.target.index]
	c.buffering.andNot(rs.parts)
	c.open.or(rs.parts)
	rs.s.sendCursor(rs.target, rs.sess)
	if rs.from == fromPending {
		rs.s.settlePending(rs.parts)
	}
}

// done releases the resync's resources and updates the counters. After a failure it schedules the retry.
func (rs *resync) done(err error) {
	s := rs.s
	f := rs.f
	close(rs.ended)
	s.mu.Lock()
	c := &s.replicas[rs.target.index]
	c.resync = nil
	if c.sess == rs.sess {
		c.buffering.andNot(rs.parts)
	}
	f.release(&rs.queue)
	if err == nil {
		c.backoff = 0
	} else {
		if rs.from == fromPending {
			s.pend.busy = false
			if errors.Is(err, link.ErrTooLarge) {
				s.dropPending()
			}
		}
		c.backoff = min(max(2*c.backoff, f.cfg.RetryMin), f.cfg.RetryMax)
		c.retryAt = time.Now().Add(c.backoff)
	}
	s.mu.Unlock()
	switch {
	case err == nil && rs.from != freeOnly:
		rs.target.count.resyncs.Add(1)
	case err != nil:
		rs.target.count.failed.Add(1)
		if !errors.Is(err, context.Canceled) {
			f.log.Info("fill failed; it is tried again", "slot", s.name, "partitions", len(rs.list), "target", rs.target.name, "source", rs.sourceName(), "error", err)
		}
	}
	if f.backlog.Load() == 0 || err != nil {
		f.wakeFor(s)
	}
}
