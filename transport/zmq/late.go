package zmq

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// auditEvery is how often a busy loop checks the age of its unread input.
	auditEvery = 25 * time.Millisecond
	// overdueAfter is the age of input that an audit should have reported.
	overdueAfter = transport.LateAfter + 2*auditEvery

	// An empty socket does not prove that a late connection has caught up: the publisher may still
	// be emptying its own queue. The proof is a calmWindow with less than calmBytes, which is
	// several times an engine's rate. After a window with more, it is calmAfterFlood of them, or
	// maxSettle in which the loop keeps up.
	calmWindow, calmBytes = 100 * time.Millisecond, 128 << 10
	calmAfterFlood        = 5
	maxSettle             = 10 * time.Second
)

// lateness is the part of a connection that dates its unread input.
type lateness struct {
	since    time.Time // while it is queued: no unread byte arrived earlier
	received int64     // bytes

	late     bool      // it is in audit.late
	reported time.Time // since, when it was last overdue
	keptUp   time.Time // since when it has not been overdue; zero while it is
	window   time.Time // start of the current calmWindow
	before   int64     // received at that time
	calmLeft int       // windows that must still be calm
}

// audit is the part of a loop that finds late connections.
type audit struct {
	report  func([]transport.Backlog)
	last    time.Time
	horizon time.Time // input that the latest poll found arrived after it
	late    []*conn
	list    []transport.Backlog

	// These are for other goroutines.
	epoch   time.Time
	oldest  atomic.Int64 // after epoch: no unread, unreported byte arrived earlier
	reading atomic.Bool  // the loop may have input that its epoll set no longer shows
}

func (a *audit) publish(oldest time.Time) { a.oldest.Store(int64(oldest.Sub(a.epoch))) }

// idleUntil notes that the loop has no input and waits. Input ends the wait at once, so it is
// late only if the loop misses the deadline too.
func (a *audit) idleUntil(deadline time.Time) {
	if deadline.IsZero() || a.report == nil {
		a.oldest.Store(math.MaxInt64)
	} else {
		a.publish(deadline)
	}
}

// woke ends idleUntil.
func (a *audit) woke() {
	if a.report != nil {
		a.publish(a.horizon)
	}
}

// OnBacklog implements transport.BacklogLoop.
func (l *loop) OnBacklog(report func([]transport.Backlog)) { l.audit.report = report }

// auditInput runs between a poll and its reads.
func (l *loop) auditInput() {
	a, now := &l.audit, l.fresh
	if a.report == nil || now.Sub(a.last) < auditEvery && now.Sub(a.horizon) < auditEvery {
		return
	}
	a.last = now
	oldest, wasLate := now, len(a.late) > 0
	for _, s := range l.ready.front(l.ready.len()) {
		c, ok := s.owner.(*conn)
		switch {
		case !ok || c.closed || !c.established:
		case now.Sub(c.since) >= transport.LateAfter:
			if !c.late {
				a.late, c.calmLeft, c.before = append(a.late, c), 1, c.received
			}
			c.late, c.reported, c.keptUp = true, c.since, time.Time{}
		case !c.late && c.since.Before(oldest):
			oldest = c.since
		}
	}
	a.late = slices.DeleteFunc(a.late, func(c *conn) bool {
		c.late = !c.closed && !c.caughtUp(now)
		return !c.late
	})
	if wasLate || len(a.late) > 0 {
		for _, c := range a.late {
			a.list = append(a.list, transport.Backlog{Handler: c.role.subscription.SubscribeHandler, Since: c.reported})
		}
		a.report(a.list)
		clear(a.list)
		a.list = a.list[:0]
	}
	a.publish(oldest)
}

// caughtUp reports whether a late connection has become current again.
func (c *conn) caughtUp(now time.Time) bool {
	if c.keptUp.IsZero() {
		c.keptUp, c.window = now, now
	}
	if now.Sub(c.window) < calmWindow {
		return false
	}
	if c.received-c.before >= calmBytes {
		c.calmLeft = calmAfterFlood
	} else if !c.queued || now.Sub(c.since) < 2*auditEvery {
		c.calmLeft--
	}
	c.window, c.before = now, c.received
	return c.calmLeft == 0 || now.Sub(c.keptUp) >= maxSettle
}

// Unreported implements transport.BacklogLoop.
func (l *loop) Unreported(now time.Time) time.Duration {
	age := now.Sub(l.audit.epoch) - time.Duration(l.audit.oldest.Load())
	// The loop sets reading before it takes events, so this order misses none.
	if age < overdueAfter || !l.hasEvents() && !l.audit.reading.Load() {
		return 0
	}
	return age
}

// hasEvents reports whether the epoll set has events, without taking them.
func (l *loop) hasEvents() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.ended { // the descriptor is closed next
		return false
	}
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(l.epoll), Events: unix.POLLIN}}, 0)
	return n > 0 || err != nil
}
