package send

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/transport"
)

// This file has every wait of a running resync, in the order in which they occur. Each goes through gate.wait.

// awaitSource returns a Caller for the RPCs that fetch the dump. Each times out after Config.CallTimeout.
func (rs *resync) awaitSource() wire.Caller {
	return func(ctx context.Context, method string, req []byte) (response []byte, err error) {
		ctx, cancel := context.WithTimeout(ctx, rs.f.cfg.CallTimeout)
		defer cancel()
		err = rs.f.gate.wait(waitSource, func() error {
			response, err = rs.f.links.Call(ctx, rs.at.name, method, req)
			return err
		})
		return response, err
	}
}

// awaitMemory reserves the memory for a dump of the given size.
func (rs *resync) awaitMemory(ctx context.Context, blocks int) error {
	return rs.f.gate.wait(waitMemory, func() error { return rs.memory.Grow(ctx, blocks*buffers.Rebuilding) })
}

// indexPollInterval is how often a resync checks whether the lanes have passed a mark.
const indexPollInterval = 100 * time.Microsecond

// awaitMark blocks until the index has applied an ingest loop's frames up to a mark. w may be nil.
func (rs *resync) awaitMark(ctx context.Context, w *writer, mark []uint64) error {
	return rs.f.gate.wait(waitIndex, func() error {
		for w != nil && !w.closed.Load() && !w.local.Passed(mark) {
			if err := transport.Sleep(ctx, indexPollInterval); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitIndex makes a call that blocks while this node's lanes are busy.
func (rs *resync) awaitIndex(call func() error) error { return rs.f.gate.wait(waitIndex, call) }

// awaitApplied blocks until the index has applied the frames that the worker has written.
func (rs *resync) awaitApplied(ctx context.Context, w *workerState) error {
	return rs.awaitIndex(func() error { return w.writer().Flush(ctx) })
}

// awaitPace blocks until the given bytes of a dump may be sent.
func (rs *resync) awaitPace(ctx context.Context, bytes int) error {
	f := rs.f
	delay := f.pacer.reserve(time.Now(), bytes)
	if delay <= 0 {
		return ctx.Err()
	}
	return f.gate.wait(waitResyncRate, func() error { return transport.Sleep(ctx, delay) })
}

// ackTimeout is how long a resync with a full window waits for an acknowledgement before it fails.
const ackTimeout = 5 * time.Second

// awaitWindow blocks until the session's resync window is open, with at most the given bytes in flight.
func (rs *resync) awaitWindow(ctx context.Context, most int64) error {
	for {
		changed := rs.sess.changed.Next()
		if rs.f.windowOpen(rs.sess, most) {
			return nil
		}
		if err := rs.f.gate.wait(waitNetwork, func() error { return rs.awaitAck(ctx, changed) }); err != nil {
			return err
		}
	}
}

func (rs *resync) awaitAck(ctx context.Context, changed <-chan struct{}) error {
	timer := time.NewTimer(ackTimeout)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-changed:
		return rs.check()
	case <-timer.C:
		return errStalled
	}
}
