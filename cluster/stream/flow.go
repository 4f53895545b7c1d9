package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// flowMove is a stream's part in a handover.
type flowMove uint8

// The values of Move.
const (
	flowStaying flowMove = iota
	flowMoving           // the handover waits for it, so it is always read
	flowFrozen           // its successor has the remainder
)

// flowOwner is the stream as ingest knows it.
type flowOwner interface {
	// FlowSocket returns the connected subscription, or nil if the stream cannot be pinged and paused.
	FlowSocket() transport.Socket
	Move() flowMove
	// CanFailOver reports whether another node could replay the backlog.
	CanFailOver() bool
	// OnLag is called at each step while the stream is not known to be current. changed is set if it has been paused,
	// resumed or admitted.
	OnLag(changed bool)
	// DropBacklog must reconnect, because the lag has reached admission.MaxDebt.
	DropBacklog(lag time.Duration)
}

// flow is the lag of one stream's current connection.
type flow struct {
	loop    *intakeLoop
	owner   flowOwner
	meter   admission.Meter
	watch   *flowWatch    // nil while the stream is current
	arrived time.Duration // when its latest batch did
}

// NewFlow returns a stream that is current. It must not be copied after its first use.
func (l *intakeLoop) NewFlow(owner flowOwner) flow { return flow{loop: l, owner: owner} }

// OnBatch records the arrival of a live batch. stamp is its time in Unix seconds, or 0.
func (s *flow) OnBatch(now time.Time, stamp float64) {
	s.arrived = s.loop.clock(now)
	if s.meter.Rebases(s.arrived, stampDuration(stamp)) && s.needsPing() {
		s.meter.Doubt()
		s.verify(s.arrived)
	}
	late := s.meter.OnBatch(s.arrived, stampDuration(stamp))
	if late && s.watch == nil {
		s.loop.lateAt = s.arrived
		s.beginWatch(s.arrived)
	}
	if s.watch != nil {
		s.watch.onBatch()
	}
}

// needsPing reports whether the latest batch may have waited, and a ping could tell.
func (s *flow) needsPing() bool {
	if s.meter.Lag(s.arrived) < admission.CurrentWithin || s.owner.FlowSocket() == nil {
		return false
	}
	p := s.loop.cfg.Node.Pressure()
	return s.watch != nil || p.Cause != "" || p.Unread
}

func stampDuration(seconds float64) time.Duration { return time.Duration(min(seconds, 9e9) * 1e9) }

// Sent converts a batch's timestamp to this node's clock. It fails until a live batch has had one.
func (s *flow) Sent(stamp float64) (_ time.Time, ok bool) {
	at, ok := s.meter.Sent(stampDuration(stamp))
	return s.loop.origin.Add(at), ok
}

// OnPong records the response to a ping; see transport.SubscribeHandler.
func (s *flow) OnPong(drained bool) {
	w := s.watch
	if w == nil {
		return
	}
	if drained {
		s.meter.OnDrained(w.pingedAt)
	}
	w.pingedAt = 0
	w.endIfCurrent(s.loop.clock(s.loop.cfg.Transport.Now()))
}

// OnDisconnect discards the measurements of a connection that has ended.
func (s *flow) OnDisconnect() {
	s.meter = admission.Meter{}
	s.watch = nil
}

// Watched reports whether the stream may have a backlog.
func (s *flow) Watched() bool { return s.watch != nil }

// replayable is the backlog, in batches, that another node can be expected to replay. Engines keep twice as many by default.
const replayable = 5000

// OutrunsReplay reports whether the stream's backlog may begin before the engine's replay buffer.
func (s *flow) OutrunsReplay(now time.Time) bool {
	at, known := s.meter.BacklogReaches(replayable)
	return known && s.Watched() && s.loop.clock(now) > at
}

// Waits reports whether the stream has a backlog that admission has paused or limited.
func (s *flow) Waits() bool { return s.watch != nil && s.watch.State != admission.Admitted }

// Behind reports whether its lag marks responses.
func (s *flow) Behind() bool { return s.watch != nil && s.watch.behind }

// Pause stops reading a watched stream that has become Frozen.
func (s *flow) Pause() {
	if w := s.watch; w != nil && w.sock != nil {
		w.State = admission.Paused
		w.paused = true
		w.pingedAt = 0
		w.sock.SetIntake(true, false)
	}
}

// ConfirmedSince reports whether the publisher has received all that this node sent before t, and this node all
// that the publisher sent. It pings until that is so. Without pings the caller must rely on time alone.
func (s *flow) ConfirmedSince(t time.Time) bool {
	if s.owner.FlowSocket() == nil || s.meter.Drained() >= s.loop.clock(t) {
		return true
	}
	s.verify(s.loop.clock(s.loop.cfg.Transport.Now()))
	return false
}

// SampleUntimed pings one flowing stream without timestamps per tick. A full node delays all its streams, and
// one late response has the others pinged too.
func (s *flow) SampleUntimed(now time.Time) {
	l := s.loop
	if l.sampled || s.meter.Timed() || s.watch != nil {
		return
	}
	if at := l.clock(now); s.meter.Lag(at) >= silentAfter {
		s.verify(at)
		l.sampled = s.watch != nil
	}
}

// verify pings a stream for which nothing suggests a backlog, and nothing rules it out.
func (s *flow) verify(now time.Duration) {
	if s.watch == nil && s.owner.FlowSocket() != nil {
		s.meter.AssumeCurrent(now)
		s.beginWatch(now)
	}
}

func (s *flow) beginWatch(now time.Duration) {
	l := s.loop
	s.watch = &flowWatch{
		Stream: admission.Stream{Watched: now},
		stream: s,
		sock:   s.owner.FlowSocket(),
		from:   now - s.meter.Lag(now),
	}
	if s.watch.sock != nil {
		s.watch.ping(now, l.cfg.Node.Pressure())
	}
	l.watches = append(l.watches, s.watch)
	l.scheduleStep()
}

// fastStream is the rate, in batches per second, from which a paused stream would soon reach its publisher's
// high-water mark. Buffering the others would only cost CPU.
const fastStream = 100

// flowWatch is the state of a stream that is not known to be current. It has ended once stream.watch differs.
type flowWatch struct {
	admission.Stream
	stream   *flow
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
	w.Urgent = s.owner.Move() != flowStaying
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
	ordinary := w.State == admission.Admitted && w.stream.owner.Move() == flowStaying && w.stream.meter.Timed()
	if !ordinary || !p.Unread {
		w.sock.Ping()
		w.pingedAt = now
	}
}
