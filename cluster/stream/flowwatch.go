package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// fastStream is the rate, in batches per second, from which a paused stream would soon reach its publisher's
// high-water mark. Buffering the others would only cost CPU.
const fastStream = 100

// flowWatch is the state of a stream that is not known to be current. It has ended once stream.watch differs.
type flowWatch struct {
	admission.Stream
	stream   *Flow
	sock     transport.Socket // nil if the stream cannot be pinged, and therefore is never paused
	trend    admission.Trend  // replaces pings if sock is nil
	paused   bool             // sock is paused
	behind   bool             // see Stream.Behind
	pingedAt time.Duration    // when the unanswered ping was sent; 0 = none
	batches  int              // that have arrived during the watch
	from     time.Duration    // when the first of them was published
	firstAt  time.Duration    // when it arrived
}

func (w *flowWatch) onBatch() {
	s := w.stream
	if w.batches == 0 {
		w.firstAt = s.arrived
	}
	w.batches++
	if w.sock == nil {
		w.trend.OnBatch(s.arrived, s.meter.Age())
	}
	w.endIfCurrent(s.arrived)
}

// lag returns the stream's backlog in the network and the sockets. Without pings, only timestamps show it.
func (w *flowWatch) lag(now time.Duration) time.Duration {
	if w.sock == nil {
		return w.stream.meter.Age()
	}
	return w.stream.meter.Lag(now)
}

func (w *flowWatch) endIfCurrent(now time.Duration) {
	s := w.stream
	switch {
	case w.sock == nil && w.trend.Steady(now):
		s.meter.OnDrained(now)
	case w.lag(now) >= admission.CurrentWithin || w.State == admission.Paused:
		return
	}
	s.watch = nil
	if w.State != admission.Admitted {
		s.loop.caughtUp++
		s.owner.OnLag(true)
	}
}

// observe updates the inputs of a step, or ends the watch.
func (w *flowWatch) observe(now time.Duration, p admission.Pressure) {
	s := w.stream
	w.endIfCurrent(now)
	s.owner.OnLag(false)
	w.Lag = w.lag(now)
	w.Urgent = s.owner.Move() != FlowStaying
	w.FailsOver = p.Sidelined && s.owner.CanFailOver()
	// The time to recover counts from the first batch, because a watch can begin with a ping long before it.
	flowing := w.batches > 0 && now-w.firstAt >= admission.ConfirmAfter && now-s.arrived < admission.MarkFrom
	w.Arriving = flowing || p.Cause == admission.Network || p.Unread
	if w.sock == nil && !w.trend.Backlog() {
		w.Lag = 0
	}
	w.behind = w.Lag >= admission.MarkFrom && w.Confirmed(now)
	if w.State == admission.Paused && min(w.Lag, now-w.Watched) >= admission.MaxDebt {
		s.owner.DropBacklog(w.Lag)
	}
}

// carryOut makes the socket follow the stream's state.
func (w *flowWatch) carryOut(now time.Duration, p admission.Pressure) {
	w.behind = w.behind || w.State != admission.Admitted
	if paused := w.State == admission.Paused; paused != w.paused {
		w.paused = paused
		w.pingedAt = 0
		w.stream.owner.OnLag(true)
	}
	fast := float64(w.batches) > fastStream*max(now-w.Lag-w.from, admission.CurrentWithin).Seconds()
	w.sock.SetIntake(w.paused, fast && p.Cause != admission.Network)
	if !w.paused {
		w.ping(now, p)
	}
}

// ping keeps one ping in flight. A node with unread input saves those of admitted streams, because it knows why
// they are late.
func (w *flowWatch) ping(now time.Duration, p admission.Pressure) {
	if w.pingedAt != 0 {
		return
	}
	ordinary := w.State == admission.Admitted && w.stream.owner.Move() == FlowStaying && w.stream.meter.Timed()
	if !ordinary || !p.Unread {
		w.sock.Ping()
		w.pingedAt = now
	}
}
