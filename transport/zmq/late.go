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

	// An empty socket does not prove that a late connection has caught up: the publisher may still be
	// emptying its own queue. The proof is one calm window: a calmWindow with less than calmBytes of input.
	// After a window with more input, it is calmAfterFlood calm windows or a ping, because no rate tells a
	// fast engine from a backlog. A connection that the loop keeps up with for maxSettle has caught up anyway.
	calmWindow, calmBytes = 100 * time.Millisecond, 128 << 10
	calmAfterFlood        = 5
	maxSettle             = 10 * time.Second
)

// lateness is the part of a connection that tracks the age of its unread input. The loop goroutine owns it.
type lateness struct {
	since    time.Time // while the connection is queued: no unread byte arrived before this time
	received int64     // total bytes read from the socket

	late     bool      // the connection is in audit.late
	reported time.Time // value of since at the last audit that found the input older than LateAfter
	keptUp   time.Time // time of the last such audit; the loop has kept up since
	window   time.Time // start of the current calmWindow
	before   int64     // value of received at the start of the window
	calmLeft int       // calm windows still required
}

// audit is the part of a loop that finds late connections. The first group of fields belongs to the loop
// goroutine.
type audit struct {
	report  func([]transport.Backlog) // callback of OnBacklog; nil disables audits
	last    time.Time                 // time of the last audit
	horizon time.Time                 // the input that the latest poll found arrived after this time
	late    []*conn                   // connections that are reported as late
	list    []transport.Backlog       // reused argument of report

	// Unreported reads these fields from any goroutine.
	epoch   time.Time    // base time for oldest; immutable
	oldest  atomic.Int64 // nanoseconds after epoch; no unread, unreported byte arrived earlier
	reading atomic.Bool  // the loop may have input that its epoll set no longer shows
}

// publish sets the time from which Unreported measures the age of input.
func (a *audit) publish(oldest time.Time) { a.oldest.Store(int64(oldest.Sub(a.epoch))) }

// idleUntil records that the loop has no input and waits until deadline. Input ends the wait at once, so it
// can be late only if the loop also misses the deadline.
func (a *audit) idleUntil(deadline time.Time) {
	if deadline.IsZero() || a.report == nil {
		a.oldest.Store(math.MaxInt64)
	} else {
		a.publish(deadline)
	}
}

// woke records the end of the wait that idleUntil began.
func (a *audit) woke() {
	if a.report != nil {
		a.publish(a.horizon)
	}
}

// OnBacklog implements transport.Loop.
func (l *loop) OnBacklog(report func([]transport.Backlog)) { l.audit.report = report }

// auditInput reports the late connections, about once per auditEvery. It must run after a poll and before
// the reads of that turn.
func (l *loop) auditInput() {
	a, now := &l.audit, l.lastPoll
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
				a.late = append(a.late, c)
				c.calmLeft = 1
				c.before = c.received
			}
			c.late, c.reported, c.keptUp = true, c.since, time.Time{}
		case !c.late && c.since.Before(oldest):
			oldest = c.since
		}
	}
	a.late = slices.DeleteFunc(a.late, func(c *conn) bool {
		c.late = !c.closed && !c.paused && !c.caughtUp(now)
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
	if c.drainedAt.After(c.keptUp) && now.Sub(c.drainedAt) < transport.LateAfter {
		return true
	}
	if c.calmLeft > 1 && c.canPing() && !c.awaitsPong {
		c.beginPing(now)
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

// Unreported implements transport.Loop.
func (l *loop) Unreported(now time.Time) time.Duration {
	age := now.Sub(l.audit.epoch) - time.Duration(l.audit.oldest.Load())
	// The loop sets reading before it takes events, so checking the events first misses no input.
	if age < overdueAfter || !l.hasEvents() && !l.audit.reading.Load() {
		return 0
	}
	return age
}

// hasEvents reports whether the epoll set has events, without taking them.
func (l *loop) hasEvents() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.ended { // the epoll descriptor is closed or about to be
		return false
	}
	n, err := unix.Poll([]unix.PollFd{{Fd: int32(l.epoll), Events: unix.POLLIN}}, 0)
	return n > 0 || err != nil
}
