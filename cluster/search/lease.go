package search

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// lease has the proofs that the applied log is recent (rule Q3).
type lease struct {
	start  time.Time
	tserve time.Duration
	off    bool // for tests: any map counts as current
	// proofs are the latest ones, newest first: about as many as hold at the same time.
	proofs atomic.Pointer[[4]proof]
	// turned is when keepLease began its latest turn, as a time since start. It does that every
	// tserve/2 at least, so when it is longer ago this process stood still.
	turned atomic.Int64
}

// latest is the index of whatever map this node has now.
const latest = math.MaxUint64

// proof says that the log had nothing behind a map index at a time, since lease.start. What
// was read by an older map is not proved by it.
type proof struct {
	at    time.Duration // when the question was sent; 0 = there was none
	index uint64
}

func newLease(tserve time.Duration, off bool) *lease {
	l := &lease{start: time.Now().Add(-1), tserve: tserve, off: off} // so that a moment never is 0
	l.proofs.Store(&[4]proof{})
	return l
}

func (l *lease) now() time.Duration { return time.Since(l.start) }

// prove adds a proof. One goroutine calls it.
func (l *lease) prove(p proof) {
	old := l.proofs.Load()
	l.proofs.Store(&[...]proof{p, old[0], old[1], old[2]})
}

// proved returns when a map was last known to be the latest; 0 = never.
func (l *lease) proved(index uint64) time.Duration {
	for _, p := range l.proofs.Load() {
		if p.at != 0 && p.index <= index {
			return p.at
		}
	}
	return 0
}

// held reports whether the map with an index is proved to be at most tserve old, and this process
// did not stand still a moment ago. Asked after the trees were read by it.
func (l *lease) held(index uint64) bool {
	at, now := l.proved(index), l.now()
	return l.off || at != 0 && now <= at+l.tserve && !l.stood(now)
}

// stood reports whether this process stood still for more than a moment until now. What engines said
// meanwhile is still in its sockets, and the log, where this node alone votes, has nothing to say about it.
func (l *lease) stood(now time.Duration) bool {
	return l.isPause(now - time.Duration(l.turned.Load()))
}

// isPause reports whether so long a time between two turns means that this process stood still.
func (l *lease) isPause(d time.Duration) bool { return d > l.tserve*6/10 }

// age is how old the map with an index may be; without any proof, the time since the start.
func (l *lease) age(index uint64) time.Duration { return l.now() - l.proved(index) }

// Lease reports whether this node's shard map is confirmed, and how old it may be.
func (s *Search) Lease() (held bool, age time.Duration) {
	return s.lease.held(latest), s.lease.age(latest)
}

// catchUp is the share of tserve that ingest has to itself after the process stood still. Answers
// are stale until then.
const catchUp = 20

// keepLease asks the leader again and again. It warns once when the map may be too old,
// which it is not yet when a node has just started, and says when it is proved again.
func (s *Search) keepLease(ctx context.Context) {
	l := s.lease
	warned := false
	woke := l.now() // last; later than lease.turned while ingest catches up
	// The first questions are short: until the leader has a link to a node that has just come,
	// its answers are lost, and nobody should wait long for that.
	within := l.tserve / 50
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		sent := l.now()
		stood := l.isPause(sent - woke)
		if woke = sent; stood {
			timer.Reset(l.tserve / catchUp)
			continue
		}
		l.turned.Store(int64(sent))
		err := s.proveLease(ctx, sent, within)
		if within = min(2*within, l.tserve/4); err == nil {
			within = l.tserve / 4
		}
		switch {
		case err == nil && warned:
			s.log.Info("shard map confirmed again")
			warned = false
		case err != nil && l.age(latest) > l.tserve && !warned && ctx.Err() == nil:
			s.log.Warn("cannot confirm that the shard map is current: responses are stale", "age", l.age(latest).Round(time.Millisecond), "error", err)
			warned = true
		}
		// The leader needs one proof for all who ask at the same time.
		wait := transport.UntilTogether(time.Now(), l.tserve/4)
		if err != nil { // sooner: an election must not cost the lease
			wait = max(l.tserve/20-(l.now()-sent), l.tserve/100)
		}
		timer.Reset(wait)
	}
}

// proveLease asks once. A question that hangs is given up, so that the next can be asked
// while the lease still holds.
func (s *Search) proveLease(ctx context.Context, sent, within time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	s.count.leaseAsked.Add(1)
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
