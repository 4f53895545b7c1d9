package send

import (
	"context"
	"fmt"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport"
)

// capturedReplicas are a resync's local replicas, in the order of resync.list. Their Extents are still to be taken.
type capturedReplicas struct {
	replicas []wire.Replica
	content  indexer.Captured
}

// dumpLocal dumps this node's replicas. They are captured between two frames of the slot, and the later
// frames are buffered for the target.
func (rs *resync) dumpLocal(ctx context.Context) ([]wire.Replica, error) {
	c, err := rs.capture(ctx)
	if err != nil {
		return nil, err
	}
	defer c.content.Close()
	if err := rs.awaitMemory(ctx, c.content.Blocks()); err != nil {
		return nil, err
	}
	for i := range c.replicas {
		if c.replicas[i].Open {
			if c.replicas[i].Extents, err = c.content.Take(ctx, i); err != nil {
				return nil, err
			}
		}
	}
	return c.replicas, nil
}

// maxUnlockedAttempts is how often capture and finishLocal wait for the index without the slot's lock and
// retry because new frames arrived. The next attempt keeps the lock, which pauses the stream.
const maxUnlockedAttempts = 20

func (rs *resync) capture(ctx context.Context) (capturedReplicas, error) {
	s := rs.s
	for try := 0; ; try++ {
		// The index must have applied all frames so far, and no frame may be written until the replicas are
		// captured. Only the last attempt blocks the stream while it waits for the index.
		s.mu.Lock()
		w := s.local
		count := s.localCount
		var m []uint64
		if w != nil {
			m = w.local.AppendMark(nil)
		}
		if try < maxUnlockedAttempts {
			s.mu.Unlock()
		}
		if err := rs.awaitMark(ctx, w, m); err != nil {
			if try >= maxUnlockedAttempts {
				s.mu.Unlock()
			}
			return capturedReplicas{}, err
		}
		if try < maxUnlockedAttempts {
			s.mu.Lock()
			if s.localCount != count {
				s.mu.Unlock()
				continue
			}
		}
		c, err := rs.captureNow(ctx)
		s.mu.Unlock()
		return c, err
	}
}

// captureNow captures the local replicas and starts buffering the target's frames. A replica is not Open if its
// replica is out of sync. The caller holds the slot's lock.
func (rs *resync) captureNow(ctx context.Context) (c capturedReplicas, err error) {
	s := rs.s
	if err := rs.abortErr(); err != nil {
		return c, err
	}
	c.content, err = s.f.index.Capture(ctx, s.name.Group, s.name.Slot, rs.list)
	if err != nil {
		return c, err
	}
	self := s.live(rs.at)
	c.replicas = make([]wire.Replica, len(rs.list))
	for i, p := range rs.list {
		// A replica that a fault took out of sync is empty, and its dump must not pass for its content. All frames
		// are applied, so the Owner knows of any fault. The header repeats the last frame's position, so NoteLocal
		// records nothing new.
		open := self != nil && self.open.has(int(p)) && s.f.owner.NoteLocal(s.header(p, s.position[p]))
		c.replicas[i] = wire.Replica{Partition: p, Open: open, AssignmentEpoch: s.epoch, Sequence: s.position[p]}
		if open {
			s.replicas[rs.target.index].buffering.add(int(p))
		}
	}
	return c, nil
}

// beginLocal takes the local target replicas out of sync, and waits until the index has applied the frames
// that the ingest loop's writer wrote before.
func (rs *resync) beginLocal(ctx context.Context) error {
	rs.s.mu.Lock()
	for _, p := range rs.list {
		if !rs.f.owner.BeginLocal(rs.s.name, rs.s.epoch, p) {
			rs.s.mu.Unlock()
			return errForeign
		}
	}
	w := rs.s.local
	var m []uint64
	if w != nil {
		m = w.local.AppendMark(nil)
	}
	rs.s.mu.Unlock()
	return rs.awaitMark(ctx, w, m)
}

// writeLocal writes one resync frame to the local index.
func (rs *resync) writeLocal(w *workerState, fr indexer.Frame) error {
	if err := rs.awaitIndex(func() error { return w.writer().Write(fr) }); err != nil {
		return fmt.Errorf("resync this node's replica: %w", err)
	}
	rs.target.count.resyncFrames.Add(1)
	rs.target.count.resyncBytes.Add(uint64(8 * len(fr)))
	return nil
}

// finishLocal writes buffered frames until none remain, and then opens the replicas. All frames of the worker's
// writer are applied by then, so the ingest loop's writer can continue without reordering.
func (rs *resync) finishLocal(ctx context.Context, w *workerState) error {
	s := rs.s
	for written, try := 0, 0; ; try++ {
		s.mu.Lock()
		err := rs.abortErr()
		if err != nil {
			s.mu.Unlock()
			return err
		}
		more := rs.buffered().frames[written:]
		if len(more) > 0 || try == 0 {
			more = append([]bufferedFrame(nil), more...)
			if try < maxUnlockedAttempts {
				s.mu.Unlock()
			}
			err = rs.writeBuffered(ctx, w, more)
			if try < maxUnlockedAttempts {
				written += len(more)
				if err != nil {
					return err
				}
				continue
			}
			if err != nil {
				s.mu.Unlock()
				return err
			}
		}
		for _, p := range rs.list {
			if !s.f.owner.EndLocal(s.name, s.epoch, p, s.position[p]) {
				rs.parts.del(int(p))
				err = errForeign
			}
		}
		rs.open()
		s.mu.Unlock()
		return err
	}
}

// writeBuffered writes buffered frames to the local index and waits until they are applied.
func (rs *resync) writeBuffered(ctx context.Context, w *workerState, frames []bufferedFrame) error {
	for _, e := range frames {
		if !rs.parts.has(int(e.p)) {
			continue
		}
		m, err := wire.Decode(e.payload)
		if err != nil {
			return fmt.Errorf("own payload: %w", err)
		}
		if err := rs.awaitIndex(func() error { return w.writer().Write(m.Frame) }); err != nil {
			return fmt.Errorf("resync this node's replica: %w", err)
		}
	}
	return rs.awaitApplied(ctx, w)
}

// trackLocalResync adds rs to f.localResyncs if begin is true, and removes it otherwise.
func (f *Fanout) trackLocalResync(rs *resync, begin bool) {
	f.localResyncs.mu.Lock()
	defer f.localResyncs.mu.Unlock()
	key := keyOf(rs.s.name.Group, rs.s.name.Slot)
	if begin {
		f.localResyncs.all[key] = rs
	} else if f.localResyncs.all[key] == rs {
		delete(f.localResyncs.all, key)
	}
}

// FlushLocal cancels a running resync of the slot's local replicas, and waits until the local index has applied
// all frames that this node's ingest has written so far. It implements receive.Config.FlushLocal, which the owner
// calls when another node becomes the slot's writer.
func (f *Fanout) FlushLocal(ctx context.Context, g indexer.GroupID, s indexer.Slot) error {
	f.localResyncs.mu.Lock()
	rs := f.localResyncs.all[keyOf(g, s)]
	f.localResyncs.mu.Unlock()
	if rs != nil {
		rs.s.mu.Lock()
		rs.cancel()
		rs.s.mu.Unlock()
		select {
		case <-rs.ended:
		case <-ctx.Done():
			return fmt.Errorf("flush slot %d of group %d: %w", s, g, ctx.Err())
		}
	}
	f.writers.mu.Lock()
	writers := f.writers.all
	f.writers.mu.Unlock()
	for _, w := range writers {
		begun := w.begun.Load()
		var m []uint64
		for !w.closed.Load() {
			if m == nil && w.written.Load() >= begun {
				m = w.local.AppendMark(nil)
			}
			if m != nil && w.local.Passed(m) {
				break
			}
			if err := transport.Sleep(ctx, indexPollInterval); err != nil {
				return fmt.Errorf("flush slot %d of group %d: %w", s, g, err)
			}
		}
	}
	return nil
}

// freeLocal clears and closes the local replicas of partitions that this node no longer receives.
func (rs *resync) freeLocal(ctx context.Context, w *workerState) error {
	for _, p := range rs.list {
		w.build.Reset(rs.s.header(p, 0))
		w.build.Clear(indexer.AllTiers)
		if err := rs.writeLocal(w, w.build.Frame()); err != nil {
			return err
		}
	}
	if err := rs.awaitApplied(ctx, w); err != nil {
		return err
	}
	rs.s.mu.Lock()
	defer rs.s.mu.Unlock()
	rs.f.owner.CloseLocal(rs.s.name, rs.s.epoch, rs.list)
	rs.s.replicas[rs.target.index].had.andNot(rs.parts)
	return nil
}
