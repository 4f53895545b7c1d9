package send

import (
	"context"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/transport"
)

// waitCause is what a resync waits for. docs/runbook.md gives the remedy for each.
type waitCause uint8

const (
	waitDeferred   waitCause = iota // its target appears dead or is quarantined
	waitRetry                       // the backoff after a failure
	waitMemory                      // free memory for the dump
	waitSource                      // the dump of another node
	waitIndex                       // this node's lanes
	waitResyncRate                  // Config.Throttle
	waitCPU                         // never; the metric keeps its series
	waitNetwork                     // the target's acknowledgements
	numWaitCauses
)

var waitCauseNames = [numWaitCauses]string{"deferred", "retry", "memory", "source", "index", "copy_rate", "cpu", "network"}

// waitMeter measures, by cause, the time during which at least one of a node's resyncs has waited.
// The zero value is ready, and safe for concurrent use.
type waitMeter struct {
	mu     sync.Mutex
	causes [numWaitCauses]waiters
}

type waiters struct {
	count int
	since time.Time     // when count last rose from 0
	total time.Duration // before since
}

// wait calls block, and counts its duration. A running resync blocks nowhere else.
func (m *waitMeter) wait(cause waitCause, block func() error) error {
	m.add(cause, 1)
	defer m.add(cause, -1)
	return block()
}

// hold sets the number of resyncs that a scan has not started, for a cause that wait is never given.
func (m *waitMeter) hold(cause waitCause, resyncs int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.causes[cause].set(resyncs)
}

func (m *waitMeter) add(cause waitCause, resyncs int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	w := &m.causes[cause]
	w.set(w.count + resyncs)
}

func (w *waiters) set(count int) {
	switch {
	case w.count == 0 && count > 0:
		w.since = time.Now()
	case w.count > 0 && count == 0:
		w.total += time.Since(w.since)
	}
	w.count = count
}

// ResyncWaits returns, by cause, for how long at least one resync of this node has waited since New. It includes
// the waits in progress.
func (f *Fanout) ResyncWaits() map[string]time.Duration {
	f.waits.mu.Lock()
	defer f.waits.mu.Unlock()
	waits := make(map[string]time.Duration, numWaitCauses)
	for cause, w := range f.waits.causes {
		if w.count > 0 {
			w.total += time.Since(w.since)
		}
		waits[waitCauseNames[cause]] = w.total
	}
	return waits
}

// This file has every wait of a running resync, in the order in which they occur. Each goes through waitMeter.wait.

// awaitSource returns a Caller for the RPCs that fetch the dump. Each times out after Config.CallTimeout.
func (rs *resync) awaitSource() wire.Caller {
	return func(ctx context.Context, method string, req []byte) (response []byte, err error) {
		ctx, cancel := context.WithTimeout(ctx, rs.f.cfg.CallTimeout)
		defer cancel()
		err = rs.f.waits.wait(waitSource, func() error {
			response, err = rs.f.links.Call(ctx, rs.at.name, method, req)
			return err
		})
		return response, err
	}
}

// awaitMemory reserves the memory for a dump of the given size.
func (rs *resync) awaitMemory(ctx context.Context, blocks int) error {
	return rs.f.waits.wait(waitMemory, func() error { return rs.memory.Grow(ctx, blocks*buffers.Rebuilding) })
}

// indexPollInterval is how often a resync checks whether the lanes have passed a mark.
const indexPollInterval = 100 * time.Microsecond

// awaitMark blocks until the index has applied an ingest loop's frames up to a mark. w may be nil.
func (rs *resync) awaitMark(ctx context.Context, w *writer, mark []uint64) error {
	return rs.f.waits.wait(waitIndex, func() error {
		for w != nil && !w.closed.Load() && !w.local.Passed(mark) {
			if err := transport.Sleep(ctx, indexPollInterval); err != nil {
				return err
			}
		}
		return nil
	})
}

// awaitIndex makes a call that blocks while this node's lanes are busy.
func (rs *resync) awaitIndex(call func() error) error { return rs.f.waits.wait(waitIndex, call) }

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
	return f.waits.wait(waitResyncRate, func() error { return transport.Sleep(ctx, delay) })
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
		if err := rs.f.waits.wait(waitNetwork, func() error { return rs.awaitAck(ctx, changed) }); err != nil {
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

// pacer limits the bytes of all resyncs to a rate.
type pacer struct {
	rate int64 // bytes per second, 0 = unlimited; immutable

	mu   sync.Mutex
	free time.Time // when all bytes reserved so far will have been sent at that rate; guarded by mu
}

// burst is how far senders may run ahead of the rate.
const burst = 50 * time.Millisecond

// reserve returns the delay after which the rate allows n further bytes.
func (p *pacer) reserve(now time.Time, n int) time.Duration {
	if p.rate == 0 {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free.Before(now) {
		p.free = now
	}
	p.free = p.free.Add(time.Duration(float64(n) / float64(p.rate) * float64(time.Second)))
	return p.free.Sub(now) - burst
}
