package search

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// lease holds the proofs that the applied log is recent (rule Q3). Only keepLease writes to it.
type lease struct {
	start  time.Time     // origin of all times in the lease; immutable
	tserve time.Duration // lease duration; immutable
	// proofs holds the latest proofs, newest first. About four are valid at any time.
	proofs atomic.Pointer[[4]proof]
	// lastTick is when keepLease last began a renewal, in nanoseconds since start. Renewals begin at
	// least every tserve/2, so an older value means that the process was paused.
	lastTick atomic.Int64
}

// latest is a map index that stands for this node's current view.
const latest = math.MaxUint64

// proof states that the view at index included everything committed before the time at. It does not
// cover reads under an older view.
type proof struct {
	at    time.Duration // when ReadIndex was called, since lease.start; 0 means no proof
	index uint64
}

func newLease(tserve time.Duration) *lease {
	l := &lease{start: time.Now().Add(-1), tserve: tserve} // back-dated so that now() is never 0
	l.proofs.Store(&[4]proof{})
	return l
}

func (l *lease) now() time.Duration { return time.Since(l.start) }

// prove adds a proof. One goroutine calls it.
func (l *lease) prove(p proof) {
	old := l.proofs.Load()
	l.proofs.Store(&[...]proof{p, old[0], old[1], old[2]})
}

// provedAt returns the time of the newest proof that covers the view at index, or 0 if there is none.
func (l *lease) provedAt(index uint64) time.Duration {
	for _, p := range l.proofs.Load() {
		if p.at != 0 && p.index <= index {
			return p.at
		}
	}
	return 0
}

// held reports whether the view at index is proved to be at most tserve old and the process has not
// just been paused. Call it after reading the trees.
func (l *lease) held(index uint64) bool {
	at := l.provedAt(index)
	now := l.now()
	proved := at != 0 && now <= at+l.tserve
	return proved && !l.wasPaused(now)
}

// wasPaused reports whether the process is resuming from a long pause. Engine events from the pause are
// then still queued in sockets. A proof does not rule this out: a sole voter obtains one immediately.
func (l *lease) wasPaused(now time.Duration) bool {
	return l.isPause(now - time.Duration(l.lastTick.Load()))
}

// isPause reports whether an interval of d between two ticks of keepLease indicates a pause.
func (l *lease) isPause(d time.Duration) bool { return d > l.tserve*6/10 }

// age returns an upper bound on the age of the view at index. Without a proof, it is the time since start.
func (l *lease) age(index uint64) time.Duration { return l.now() - l.provedAt(index) }

// expired reports whether the lease was once held, and its newest proof is now older than tserve.
func (l *lease) expired() bool { return l.provedAt(latest) != 0 && l.age(latest) > l.tserve }

// Lease reports whether this node's shard map is confirmed, and how old it may be.
func (s *Search) Lease() (held bool, age time.Duration) {
	return s.lease.held(latest), s.lease.age(latest)
}

// After a pause, responses stay stale for tserve/pauseGraceDivisor so that ingest can catch up.
const pauseGraceDivisor = 20

// keepLease renews the lease until ctx ends. It logs one warning when the lease has expired and one
// message on recovery. It does not warn during the first tserve after startup.
func (s *Search) keepLease(ctx context.Context) {
	l := s.lease
	warned := false
	woke := l.now() // last wake-up; later than lease.lastTick during the grace period after a pause
	// The timeout starts short and doubles. Responses to a new node are lost until the leader has a link
	// to it, and a long timeout would delay the first proof.
	timeout := l.tserve / 50
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		sent := l.now()
		paused := l.isPause(sent - woke)
		woke = sent
		if paused {
			timer.Reset(l.tserve / pauseGraceDivisor)
			continue
		}
		l.lastTick.Store(int64(sent))
		s.tops.dropIdle(sent) // tops need no timer of their own
		err := s.proveLease(ctx, sent, timeout)
		timeout = min(2*timeout, l.tserve/4)
		if err == nil {
			timeout = l.tserve / 4
		}
		expired := err != nil && l.age(latest) > l.tserve
		switch {
		case err == nil && warned:
			s.log.Info("shard map confirmed again")
			warned = false
		case expired && !warned && ctx.Err() == nil:
			s.log.Warn("cannot confirm that the shard map is current: responses are stale",
				"age", l.age(latest).Round(time.Millisecond), "error", err)
			warned = true
		}
		// Align renewals across nodes, so that the leader can serve them with one proof.
		wait := transport.UntilTogether(time.Now(), l.tserve/4)
		if err != nil { // retry sooner, so that the lease survives an election
			wait = max(l.tserve/20-(l.now()-sent), l.tserve/100)
		}
		timer.Reset(wait)
	}
}

// proveLease makes one renewal attempt. The timeout leaves time for a retry while the lease still holds.
func (s *Search) proveLease(ctx context.Context, sent, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s.count.leaseRenewals.Add(1)
	index, err := s.deps.ReadIndex(ctx)
	if err == nil {
		err = s.deps.WaitApplied(ctx, index)
	}
	if err != nil {
		s.count.leaseFailed.Add(1)
		return err
	}
	s.lease.prove(proof{sent, s.deps.View().Index})
	return nil
}
