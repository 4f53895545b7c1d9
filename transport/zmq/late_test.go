package zmq

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// audited drives auditInput with a fake clock and one connection.
type audited struct {
	l    *loop
	c    *conn
	late bool
}

func newAudited() *audited {
	a := &audited{l: &loop{lastPoll: time.Unix(1000, 0)}}
	a.c = &conn{loop: a.l, role: &role{subscription: &subscription{}}, established: true}
	a.c.owner = a.c
	a.c.opened = a.l.lastPoll
	a.l.OnBacklog(func(b []transport.Backlog) { a.late = len(b) > 0 })
	return a
}

// run simulates loop turns for d, each with new input. It returns the offset from its start at which the
// connection was last reported late, or 0.
func (a *audited) run(d time.Duration, bytesPerSecond int64, keepsUp bool) (lateUntil time.Duration) {
	const turn = 5 * time.Millisecond
	for at := turn; at <= d; at += turn {
		a.l.audit.horizon, a.l.lastPoll = a.l.lastPoll, a.l.lastPoll.Add(turn)
		if !a.c.queued {
			a.c.since = a.l.audit.horizon
			a.l.enqueue(&a.c.watched)
		}
		a.l.auditInput()
		if a.c.received += bytesPerSecond / int64(time.Second/turn); keepsUp {
			a.l.ready.take().queued = false
		}
		if a.late {
			lateUntil = at
		}
	}
	return lateUntil
}

func TestLateConnections(t *testing.T) {
	const engine, flood = 200 << 10, 100 << 20
	if newAudited().run(time.Minute, flood, true) != 0 {
		t.Error("a loop that keeps up reports a backlog")
	}
	a := newAudited()
	if a.run(transport.LateAfter-auditEvery, engine, false) != 0 || a.run(2*auditEvery, engine, false) == 0 {
		t.Error("input is not reported at LateAfter")
	}
	if got := a.run(time.Minute, engine, true); got < calmWindow-auditEvery || got > 2*calmWindow {
		t.Errorf("an engine's stream was late for %v after the loop caught up", got)
	}

	// The socket is empty after each turn, but the publisher is still sending its queue.
	a.run(time.Second, flood, false)
	if got := a.run(3*time.Second, flood, true); got != 3*time.Second {
		t.Errorf("reported for only %v of the publisher's backlog", got)
	}
	if a.run(2*calmWindow, 0, true); !a.late {
		t.Error("a short pause of the publisher ended the report")
	}
	if a.run(time.Second, engine, true); a.late {
		t.Error("still late after the publisher's backlog")
	}

	a.run(time.Second, flood, false)
	if got := a.run(time.Minute, flood, true); got > maxSettle+2*calmWindow {
		t.Errorf("a fast stream that is read in time was late for %v", got)
	}
}

func TestFastConnectionIsCurrentAtItsUsualRate(t *testing.T) {
	for _, usual := range []int64{1 << 20, 2 << 20, 20 << 20} {
		a := newAudited()
		a.run(time.Minute, usual, true)
		if a.run(time.Second, usual, false) == 0 {
			t.Fatalf("%d MiB/s: a backlog is not reported", usual>>20)
		}
		if got := a.run(time.Second, 5*usual, true); got != time.Second {
			t.Errorf("%d MiB/s: reported for only %v of the publisher's backlog", usual>>20, got)
		}
		if got := a.run(time.Minute, 2*usual, true); got > (calmAfterFlood+2)*calmWindow {
			t.Errorf("%d MiB/s: late for %v after the backlog", usual>>20, got)
		}
	}
}

// A node that takes over a stream may fall behind before it has read anything.
func TestNewFastConnectionIsCurrentAfterItsBacklog(t *testing.T) {
	const usual = 2 << 20
	a := newAudited()
	a.run(3*time.Second, 0, false)
	if got := a.run(time.Second, 4*usual, true); got != time.Second {
		t.Errorf("reported for only %v of the publisher's backlog", got)
	}
	if got := a.run(time.Minute, usual, true); got > (calmAfterFlood+2)*calmWindow {
		t.Errorf("late for %v after the backlog", got)
	}
}

// TestUnreportedInput checks that a loop that is not running counts as behind only if input has arrived.
func TestUnreportedInput(t *testing.T) {
	r := transporttest.NewRecorder()
	l, p, on := subscribed(t, Config{}, r)
	on(func() { l.OnBacklog(func([]transport.Backlog) {}) })
	eventually := func(what string, holds func() bool) {
		for deadline := time.Now().Add(20 * time.Second); !holds(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Error("timed out: " + what)
				return
			}
		}
	}
	later := func() time.Duration { return l.Unreported(time.Now().Add(time.Hour)) }
	eventually("an idle loop has no backlog", func() bool { return later() == 0 })
	release := make(chan struct{})
	on(func() { l.Post(func() { <-release }) })
	if err := p.Publish("", 1<<40, []byte("x")); err != nil {
		t.Error(err)
	}
	eventually("a blocked loop has a backlog", func() bool { return l.Unreported(time.Now()) >= overdueAfter })
	close(release)
	eventually("the backlog ends", func() bool { return later() == 0 })
}
