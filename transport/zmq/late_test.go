package zmq

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
	"github.com/kvcluster/kvcluster/transport/transporttest"
)

// audited drives auditInput with a fake clock and one connection.
type audited struct {
	l    *loop
	c    *conn
	late bool
	// queued makes the publisher respond to pings from behind a full socket buffer.
	queued bool
}

func newAudited() *audited {
	a := &audited{l: &loop{lastPoll: time.Unix(1000, 0)}}
	a.c = &conn{loop: a.l, role: &role{subscription: &subscription{}}, established: true}
	a.c.owner = a.c
	a.c.fd = -1
	a.c.greeting = make([]byte, framing.GreetingSize) // without heartbeats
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
			a.respondToPing()
		}
		if a.late {
			lateUntil = at
		}
	}
	return lateUntil
}

// newPingable returns a connection whose publisher has heartbeats.
func newPingable() *audited {
	a := newAudited()
	a.c.greeting[11] = 1 // the minor version of ZMTP
	return a
}

func (a *audited) respondToPing() {
	offset := a.c.pingOffset
	if a.queued {
		offset += 64 << 10
	}
	a.c.pong(binary.BigEndian.AppendUint32(nil, a.c.pingNumber), offset)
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

func TestFastConnectionIsLateUntilItsPublisherHasNoQueue(t *testing.T) {
	histories := []struct{ quiet, busy time.Duration }{{0, 0}, {0, time.Minute}, {30 * time.Minute, 10 * time.Minute}}
	for _, history := range histories {
		for _, usual := range []int64{2 << 20, 20 << 20} {
			for _, percent := range []int64{110, 200, 500} {
				a := newPingable()
				a.run(history.quiet, usual/20, true)
				a.run(history.busy, usual, true)
				a.queued = true
				a.run(5*time.Second, 0, false)
				during := a.run(5*time.Second, usual*percent/100, true)
				a.queued = false
				after := a.run(time.Minute, usual, true)
				if during != 5*time.Second || after > calmWindow {
					t.Errorf("%d MiB/s after %v quiet and %v busy, drained at %d %%: late for %v of 5s, and %v longer",
						usual>>20, history.quiet, history.busy, percent, during, after)
				}
			}
		}
	}
}

func TestOldPongEndsNoLateness(t *testing.T) {
	const rate = 2 << 20
	a := newPingable()
	a.run(time.Second, rate, false)
	a.respondToPing()
	a.queued = true
	if got := a.run(time.Second, rate, true); got != time.Second {
		t.Errorf("reported for only %v of the publisher's backlog", got)
	}
}

// A node that lacks CPU has thousands of late connections, and cannot afford a ping for each.
func TestSlowConnectionCatchesUpWithoutAPing(t *testing.T) {
	const rate = 200 << 10
	a := newPingable()
	a.run(300*time.Millisecond, rate, false)
	a.run(time.Second, rate, true)
	if a.late || a.c.pingNumber != 0 {
		t.Errorf("late: %v, after %d pings", a.late, a.c.pingNumber)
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
