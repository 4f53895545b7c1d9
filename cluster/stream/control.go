package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/losses"
	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/indexer/translate"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

var (
	// ErrUnknownRank means that no source on this node carries the worker and rank.
	ErrUnknownRank = errors.New("instance or rank not read by this node")
	// ErrState means that the rank's State does not allow the operation.
	ErrState = errors.New("listener state")
	// ErrStopped means that the manager's loop no longer accepts work.
	ErrStopped = errors.New("ingest stopped")
)

// Status returns a snapshot of every source, ordered by ID, without involving the loops. The snapshots lag
// changes by a short time (see schedule.go and publishEvery). The caller must not modify them.
func (m *Manager) Status() []*SourceStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	out := make([]*SourceStatus, 0, len(m.mu.entries))
	for _, e := range m.mu.entries {
		if st := e.status.Load(); st != nil {
			out = append(out, st)
		}
	}
	slices.SortFunc(out, func(a, b *SourceStatus) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// UnconnectedVersion increases whenever a source that dials its engine publishes a status while it is
// disconnected. It is much cheaper to poll than Status.
func (m *Manager) UnconnectedVersion() uint64 { return m.unconnected.Load() }

// RankStatus returns the snapshot of one rank and of its source.
func (m *Manager) RankStatus(worker string, rank uint32) (RankStatus, *SourceStatus, error) {
	e, err := m.find(worker, rank)
	if err != nil {
		return RankStatus{}, nil, err
	}
	st := e.status.Load()
	for i := 0; st != nil && i < len(st.Ranks); i++ {
		if st.Ranks[i].Rank == rank {
			return st.Ranks[i], st, nil
		}
	}
	return RankStatus{Rank: rank}, st, nil
}

// Lag returns the histogram of the time from a batch's engine timestamp until the index has applied it.
func (m *Manager) Lag() (h LagHistogram) {
	for _, l := range m.loops {
		l.lag.AddTo(&h.Histogram)
		h.Skewed += l.lag.Skewed.Load()
	}
	return h
}

// Totals returns the counters summed over all past and present sources. They never decrease.
func (m *Manager) Totals() (SourceCounters, RankCounters) {
	m.totals.Lock()
	defer m.totals.Unlock()
	return SourceCounters(m.totals.Sources), m.totals.Ranks
}

// CollectMetrics implements metric.Source.
func (m *Manager) CollectMetrics(out metric.Sink) { m.totals.Collect(out, m.Lag().Skewed) }

// Memory returns the bytes that the translators' hash tables have reserved from the operating system, and
// how many of those are in use.
func (m *Manager) Memory() (reserved, used uint64) { return m.memory.Reserved() }

// Loops returns the counters of the loops.
func (m *Manager) Loops() []transport.LoopStats {
	out := make([]transport.LoopStats, len(m.loops))
	for i, l := range m.loops {
		out[i] = l.tl.Stats()
	}
	return out
}

// find returns the entry of the source that feeds a rank, or ErrUnknownRank.
func (m *Manager) find(worker string, rank uint32) (*entry, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.mu.byWorker[worker] {
		if slices.ContainsFunc(e.spec.Ranks, func(r catalog.Rank) bool { return r.Rank == rank }) {
			return e, nil
		}
	}
	return nil, fmt.Errorf("%w: instance %s dp_rank %d", ErrUnknownRank, worker, rank)
}

// runAndWait runs fn on the loop and waits for it. If ctx ends first, fn may still run later.
func (l *loop) runAndWait(ctx context.Context, fn func() error) error {
	done := make(chan error, 1)
	if !l.tl.Post(func() { done <- fn() }) {
		return ErrStopped
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// onSource is runAndWait for the source of a rank.
func (m *Manager) onSource(ctx context.Context, worker string, rank uint32, fn func(*source) error) error {
	e, err := m.find(worker, rank)
	if err != nil {
		return err
	}
	return e.loop.runAndWait(ctx, func() error { return fn(e.source) })
}

// Pause closes the socket of the rank's source, which pauses all ranks of that source. It returns ErrState
// if the rank is paused or failed.
func (m *Manager) Pause(ctx context.Context, worker string, rank uint32) error {
	return m.switchSource(ctx, worker, rank, "paused", true, (*source).pause)
}

// Resume reopens a paused or failed source. The pause counts as a lost connection: the incarnation continues
// if a replay proves the same engine run, and otherwise a new one begins.
func (m *Manager) Resume(ctx context.Context, worker string, rank uint32) error {
	return m.switchSource(ctx, worker, rank, "resumed", false, (*source).resume)
}

// switchSource pauses or resumes the rank's source by calling do on its loop. running says whether the operation needs
// a running source, or a paused or failed one. If the source is in the wrong state, switchSource returns an ErrState
// whose text has the participle what, such as "paused".
func (m *Manager) switchSource(ctx context.Context, worker string, rank uint32, what string, running bool, do func(*source)) error {
	return m.onSource(ctx, worker, rank, func(s *source) error {
		if st := s.state(s.slot(rank)); running == (st == Paused || st == Failed) {
			return fmt.Errorf("%w: instance %s dp_rank %d cannot be %s from status %s", ErrState, worker, rank, what, st)
		}
		do(s)
		s.publish(s.loop.tl.Now())
		return nil
	})
}

// Explain returns the translator's state of each engine hash for one rank: held, waiting for a parent,
// tainted or unknown. The lookup runs on the rank's loop, between two batches.
func (m *Manager) Explain(ctx context.Context, worker string, rank uint32, hashes []uint64) ([]translate.HashState, error) {
	out := make([]translate.HashState, len(hashes))
	err := m.onSource(ctx, worker, rank, func(s *source) error {
		sl := s.slot(rank)
		for i := 0; sl != nil && sl.Tr != nil && i < len(hashes); i++ {
			out[i] = sl.Tr.Lookup(hashes[i])
		}
		return nil
	})
	if errors.Is(err, ErrUnknownRank) { // it names the rank already
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("explain instance %s dp_rank %d: %w", worker, rank, err)
	}
	return out, nil
}

// Flush waits until the index has applied all frames that the loops wrote before the call.
func (m *Manager) Flush(ctx context.Context) error {
	for _, l := range m.loops {
		var mark uint64
		if err := l.runAndWait(ctx, func() error { mark = l.w.Written(); return nil }); err != nil {
			return err
		}
		poll := time.NewTicker(time.Millisecond)
		defer poll.Stop()
		for l.w.Applied() < mark {
			select {
			case <-poll.C:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}
	return nil
}

// SendCursors sends the slots' cursors to their owners now, instead of at the next interval. A node calls it when its
// shutdown begins. If all nodes shut down, the owners' snapshots otherwise have no cursor for a new slot, and for a busy
// one a cursor that may have left the engine's replay buffer.
func (m *Manager) SendCursors(ctx context.Context) error {
	for _, l := range m.loops {
		if err := l.runAndWait(ctx, func() error { l.sendCursors(); return nil }); err != nil {
			return err
		}
	}
	return nil
}

func (l *loop) sendCursors() {
	now := l.tl.Now()
	for _, s := range l.sources {
		for _, sl := range s.slots {
			sl.HastenCursor()
		}
		s.tick(now)
	}
	l.flush()
}

// probeTopic is a subscription that no publisher serves.
const probeTopic = "\x00kvcluster-probe"

// CanReach reports whether a publisher completes a handshake at the endpoint before ctx is done.
func (m *Manager) CanReach(ctx context.Context, endpoint string) bool {
	l := m.loops[0]
	reached := make(chan struct{})
	probe := observer{message: func([][]byte) {}, connect: sync.OnceFunc(func() { close(reached) })}
	var sock transport.Socket
	l.tl.Post(func() {
		sock, _ = l.tl.Subscribe(transport.SubscribeConfig{Endpoint: endpoint, Topic: probeTopic}, probe)
	})
	defer l.tl.Post(func() {
		if sock != nil {
			sock.Close()
		}
	})
	select {
	case <-reached:
		return true
	case <-ctx.Done():
		return false
	}
}

// AppendLoopSteps appends, for each loop, a number that changes whenever the loop does any work, so that the caller can
// detect a loop that hangs. It never waits for a loop. The writers must allow Written from any goroutine.
func (m *Manager) AppendLoopSteps(dst []uint64) []uint64 {
	for _, l := range m.loops {
		s := l.tl.Stats()
		steps := s.Wakeups + s.Messages + s.Tasks
		if m.hasWriters.Load() {
			steps += l.w.Written() // one large batch may take long behind a slow lane
		}
		dst = append(dst, steps)
	}
	return dst
}

// ProbeLoop posts an empty task to loop i, so that its step count changes unless it hangs.
func (m *Manager) ProbeLoop(i int) { m.loops[i].tl.Post(func() {}) }

// LossesSince returns the losses that this node has witnessed or merged after a version, and the current version.
func (m *Manager) LossesSince(version uint64) ([]losses.Loss, uint64) {
	return m.losses.Since(version, time.Now())
}

// MergeLosses adds the result of another node's LossesSince. Whenever this node ingests one of those ranks, the rank's
// status reports its losses.
func (m *Manager) MergeLosses(list []losses.Loss) {
	changed := m.losses.Merge(list, time.Now())
	if len(changed) == 0 {
		return
	}
	for _, l := range m.loops {
		l.tl.Post(func() {
			for _, id := range changed {
				if s := l.sources[id]; s != nil {
					s.markDirty()
				}
			}
		})
	}
}
