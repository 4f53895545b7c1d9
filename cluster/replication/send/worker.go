package send

import (
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// worker runs the resyncs that Run dispatches, one at a time.
func (f *Fanout) worker(ctx context.Context, work <-chan resyncNeed) {
	w := &workerState{f: f}
	defer w.close()
	for {
		select {
		case <-ctx.Done():
			return
		case n := <-work:
			if rs := n.s.beginResync(f.table.Load(), n.to, time.Now()); rs != nil {
				rs.done(rs.run(ctx, w))
			}
			n.to.activeResyncs.Add(-1)
			select {
			case f.workerIdle <- struct{}{}:
			default:
			}
		}
	}
}

// workerState holds what one worker goroutine reuses between resyncs.
type workerState struct {
	f     *Fanout
	local indexer.Writer // writes local replicas; created on first use
	build indexer.FrameBuilder
}

func (w *workerState) writer() indexer.Writer {
	if w.local == nil {
		w.local = w.f.index.NewWriter()
	}
	return w.local
}

// run performs the resync, or frees the local replicas if the source is freeOnly.
func (rs *resync) run(ctx context.Context, w *workerState) error {
	rs.memory = rs.f.cfg.Admission.Buffers.Open(buffers.Resync)
	defer rs.memory.Release()
	var dump map[indexer.PartitionID]wire.Replica
	if rs.from != freeOnly {
		var err error
		if dump, err = rs.fetch(ctx); err != nil {
			return err
		}
	}
	if rs.target.self() {
		rs.f.trackLocalResync(rs, true)
		defer func() {
			// FlushLocal returns once the resync has ended, so all of its frames must be applied by then.
			if w.local != nil {
				_ = rs.awaitApplied(ctx, w)
			}
			rs.f.trackLocalResync(rs, false)
		}()
		if err := rs.beginLocal(ctx); err != nil {
			return err
		}
	}
	if rs.from == freeOnly {
		return rs.freeLocal(ctx, w)
	}
	for _, p := range rs.list {
		if err := rs.sendContent(ctx, w, p, dump[p]); err != nil {
			return err
		}
	}
	if rs.target.self() {
		return rs.finishLocal(ctx, w)
	}
	return rs.finish(ctx)
}

// sendContent sends a dump to the target, as frames that clear the replica and rebuild it.
func (rs *resync) sendContent(ctx context.Context, w *workerState, p indexer.PartitionID, c wire.Replica) error {
	return wire.Rebuild(&w.build, rs.s.header(p, c.Sequence), c.Extents, rs.f.cfg.ResyncFrame/8, func(first, last bool, fr indexer.Frame) error {
		if err := errors.Join(rs.awaitPace(ctx, 8*len(fr)), rs.check()); err != nil {
			return err
		}
		rs.memory.Advance(8 * len(fr))
		if rs.target.self() {
			return rs.writeLocal(w, fr)
		}
		return rs.send(ctx, wire.AppendResync(nil, first, false, fr))
	})
}
