package receive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/cluster/internal/watch"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// sessionWorker applies the messages of one session. It has one goroutine and one index writer.
type sessionWorker struct {
	o        *Owner         // immutable
	carrier  *carrier       // immutable
	id       uint32         // the carrier ID; immutable
	previous *sessionWorker // the worker of the peer's previous session; run waits for it and clears this
	queue    queue          // has its own lock
	wake     chan struct{}  // signaled when the queue has new items; capacity 1
	ended    chan struct{}  // closed by endSession
	done     chan struct{}  // closed when the goroutine has exited

	applyBarrier // pending while this worker may have unapplied writes

	// The remaining fields belong to the worker's goroutine.
	writer   indexer.Writer // created by run
	decoder  wire.Decoder   // holds the session's history for packed frames
	handled  uint64         // number of the last payload that was handled
	acked    uint64         // number of the last payload that was acknowledged
	bytes    int            // payload bytes since the last checkpoint
	resynced []replica      // replicas whose resync is written but not yet applied
	silence  uint64         // the silence to end at the next checkpoint; 0 = none
	dumping  sync.WaitGroup // the goroutines that encode large dumps
	stopped  bool           // the session failed, so a handled message may not have been applied
}

// replica is a record and its slot.
type replica struct {
	slot   *slot
	record *record
}

func newWorker(o *Owner, id uint32, previous *sessionWorker) *sessionWorker {
	return &sessionWorker{
		o: o, carrier: o.carrier(id), id: id, previous: previous,
		wake: make(chan struct{}, 1), ended: make(chan struct{}), done: make(chan struct{}),
	}
}

func (w *sessionWorker) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// run processes the queue until the session ends or fails, or ctx is done.
func (w *sessionWorker) run(ctx context.Context) {
	defer close(w.done)
	if w.previous != nil {
		// The frames of a slot must pass through one writer at a time.
		<-w.previous.done
		w.previous = nil
	}
	w.writer = w.o.index.NewWriter()
	w.writer.Coalesce() // every batch ends with Flush
	ctx, cancel := context.WithCancel(ctx)
	defer w.dumping.Wait()
	defer cancel()
	defer w.end()
	var items []uint64
	for {
		items = w.queue.take(items)
		if len(items) == 0 {
			select {
			case <-w.wake:
			case <-w.ended:
				return
			case <-ctx.Done():
				return
			}
			continue
		}
		if !w.batch(ctx, items) {
			return
		}
	}
}

// end closes the session's replicas and unregisters the worker. Open replicas are kept unless it failed.
func (w *sessionWorker) end() {
	w.writer.Close()
	w.markApplied()
	for k, r := range w.o.table.all() {
		if carrierOf(r.load()) != w.id {
			continue
		}
		if sl := w.o.table.slot(k.group, k.slot); r.close(sl, w.id, !w.stopped) {
			sl.mayHaveKept.Store(true)
		}
	}
	w.o.count.changes.Add(1)
	w.o.remove(w)
}

// batch handles items from the queue and ends with a checkpoint, so that all of them are applied and
// acknowledged. It reports whether the worker may continue.
func (w *sessionWorker) batch(ctx context.Context, items []uint64) bool {
	w.markPending()
	for i := 0; len(items) > 0; i++ {
		select {
		case <-w.ended:
			return false
		default:
		}
		if i%prefetchItems == 0 {
			w.prefetch(items)
		}
		var n uint64
		var payload []byte
		var mark bool
		if n, payload, mark, items = nextItem(items); mark {
			w.silence = n
			continue
		}
		if n != w.handled+1 {
			return w.stop(ctx, fmt.Errorf("frame %d follows frame %d", n, w.handled))
		}
		if !w.handle(ctx, payload) {
			return false
		}
		w.handled = n
		if w.bytes += len(payload); w.bytes >= w.o.cfg.Checkpoint {
			if !w.checkpoint(ctx) {
				return false
			}
			w.markPending()
		}
	}
	return w.checkpoint(ctx)
}

// checkpoint waits until the index has applied all handled messages. It then opens resynced replicas,
// acknowledges, ends a silence and wakes waiting goroutines. It reports whether the worker may continue.
func (w *sessionWorker) checkpoint(ctx context.Context) bool {
	if err := w.writer.Flush(ctx); err != nil {
		return w.stop(ctx, fmt.Errorf("frames are not applied: %w", err))
	}
	w.openResynced()
	if w.acked != w.handled {
		w.acked = w.handled
		w.o.cfg.Links.Ack(w.carrier.session, w.handled)
	}
	if w.silence != 0 {
		w.o.resume(w.carrier, w.silence)
		w.silence = 0
	}
	w.bytes = 0
	w.markApplied()
	return true
}

// openResynced opens the replicas in w.resynced. The caller has flushed, so any fault in their content has
// already closed them.
func (w *sessionWorker) openResynced() {
	for _, r := range w.resynced {
		w.o.open(r.slot, r.record, w.id)
	}
	w.resynced = w.resynced[:0]
}

// open opens a resynced replica unless it was closed meanwhile, and reports success.
func (o *Owner) open(sl *slot, r *record, carrier uint32) bool {
	for {
		s := r.state.Load()
		if phase(s) != resynced || carrierOf(s) != carrier {
			return false
		}
		if r.state.CompareAndSwap(sl, s, makeState(open, carrier, o.version.Add(1))|s&written) {
			return true
		}
	}
}

// handle decodes and dispatches one message. It reports whether the worker may continue.
func (w *sessionWorker) handle(ctx context.Context, payload []byte) bool {
	m, err := w.decoder.Decode(payload)
	if err != nil {
		return w.stop(ctx, err)
	}
	switch m.Kind {
	case wire.KindFrame:
		err = w.frame(ctx, &m)
	case wire.KindResync:
		err = w.resync(ctx, &m)
	case wire.KindOpen:
		err = w.openFresh(ctx, &m)
	case wire.KindClose:
		w.o.close(m.SlotIncarnation, m.AssignmentEpoch, m.Partitions, w.id)
	case wire.KindFence:
		err = w.fence(ctx, &m)
	case wire.KindCursor:
		if !w.o.noteCursor(m.Cursor()) {
			w.o.count.ignored[ignoredIncarnation].Add(1)
		}
	case wire.KindCarry:
		err = w.carry(ctx, &m)
	}
	if err != nil {
		return w.stop(ctx, err)
	}
	return true
}

// stop ends the session after an error, because later frames depend on all earlier ones. The session's
// replicas are closed, and the sender opens a new session and resyncs them. stop always returns false, for
// callers that report whether the worker may continue.
func (w *sessionWorker) stop(ctx context.Context, err error) bool {
	w.stopped = true
	if ctx.Err() == nil {
		if errors.Is(err, wire.ErrMessage) {
			w.o.count.ignored[ignoredMalformed].Add(1)
		}
		w.o.log.Error("session stops; its sender must open another one and resync all replicas", "session", w.carrier.session, "error", err)
		w.o.cfg.Links.End(w.carrier.session)
	}
	return false
}

// applyBarrier lets other goroutines wait until a writer's earlier writes are applied. Only the writer's
// goroutine calls markPending and markApplied.
type applyBarrier struct {
	number  atomic.Uint64 // odd while there may be unapplied writes
	changed watch.Watch   // notified when number becomes even
}

// markPending announces that writes follow. The barrier must not be pending already.
func (s *applyBarrier) markPending() { s.number.Add(1) }

// markApplied announces that all writes are applied. It is idempotent.
func (s *applyBarrier) markApplied() {
	if s.number.Load()%2 == 0 {
		return
	}
	s.number.Add(1)
	s.changed.Notify()
}

// await blocks until all writes that were pending at the time of the call are applied.
func (s *applyBarrier) await(ctx context.Context) error {
	previous := s.number.Load()
	if previous%2 == 0 {
		return nil
	}
	for {
		changed := s.changed.Next()
		if s.number.Load() != previous {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// awaitAll waits for the pending writes of Sweep and of all sessions other than except. A gate change made
// before the call, such as a higher epoch or a retirement, applies to every message that they handle later.
func (o *Owner) awaitAll(ctx context.Context, except *sessionWorker) error {
	o.mu.Lock()
	all := slices.Clone(o.mu.workers)
	o.mu.Unlock()
	for _, w := range all {
		if w != except {
			if err := w.await(ctx); err != nil {
				return err
			}
		}
	}
	return o.sweeping.await(ctx)
}
