package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// flowMove is a stream's role in a handover, which limits whether admission may pause the stream.
type flowMove uint8

// The values of flowOwner.Move.
const (
	flowStaying flowMove = iota // no handover is in progress
	flowMoving                  // a handover waits for the stream, so the stream is never paused
	flowFrozen                  // the successor reads all further batches
)

// flowOwner is what a flow needs from its stream. intake.go has the implementation.
type flowOwner interface {
	// FlowSocket returns the connected subscription, or nil if the stream cannot be pinged and paused.
	FlowSocket() transport.Socket
	// Move returns the stream's role in a handover.
	Move() flowMove
	// CanFailOver reports whether another node could replay the backlog.
	CanFailOver() bool
	// OnLag is called at each admission step while the stream is watched. changed is true if admission has just paused,
	// resumed or admitted the stream.
	OnLag(changed bool)
	// DropBacklog is called when the lag of a paused stream has reached admission.MaxDebt. The stream must reconnect,
	// which discards the unread batches.
	DropBacklog(lag time.Duration)
}

// flow measures how far one stream's current connection is behind its engine.
//
// A backlog can wait in the publisher or in the network, where no socket of this node shows it. Two things reveal such
// a backlog: a batch's timestamp is older than usual, or the response to a ping shows that the publisher still had
// batches to send. A stream is current while its timestamps look normal. Otherwise it is watched (flowWatch) until it
// has caught up.
type flow struct {
	loop    *intakeLoop
	owner   flowOwner
	meter   admission.Meter
	watch   *flowWatch    // nil while the stream is current
	arrived time.Duration // when the latest batch arrived, on intakeLoop.clock
}

// NewFlow returns the flow of a new stream, which counts as current. The flow must not be copied after its first use.
func (l *intakeLoop) NewFlow(owner flowOwner) flow { return flow{loop: l, owner: owner} }

// OnBatch records the arrival of a live batch, and begins to watch the stream if the batch seems late. stamp is the
// engine's timestamp in Unix seconds, or 0 if the batch has none.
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

// needsPing is asked when a batch would become the meter's new reference for the engine's clock. It reports whether
// that batch may have waited in a backlog, and whether the socket supports the ping that would show this.
func (s *flow) needsPing() bool {
	if s.meter.Lag(s.arrived) < admission.CurrentWithin || s.owner.FlowSocket() == nil {
		return false
	}
	p := s.loop.cfg.Node.Pressure()
	return s.watch != nil || p.Cause != "" || p.Unread
}

func stampDuration(seconds float64) time.Duration { return time.Duration(min(seconds, 9e9) * 1e9) }

// Sent converts a batch's timestamp to this node's clock. ok is false until a live batch has had a timestamp.
func (s *flow) Sent(stamp float64) (_ time.Time, ok bool) {
	at, ok := s.meter.Sent(stampDuration(stamp))
	return s.loop.origin.Add(at), ok
}

// OnPong records the response to a ping. If drained is true, every batch that the engine published before the ping has
// been read; see transport.SubscribeHandler.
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

// replayable is the backlog, in batches, that another node can be expected to replay after a failover. By default, an
// engine's replay buffer holds twice as many.
const replayable = 5000

// OutrunsReplay reports whether the stream's backlog may begin before the engine's replay buffer.
func (s *flow) OutrunsReplay(now time.Time) bool {
	at, known := s.meter.BacklogReaches(replayable)
	return known && s.Watched() && s.loop.clock(now) > at
}

// Waits reports whether the stream has a backlog that admission has paused or limited.
func (s *flow) Waits() bool { return s.watch != nil && s.watch.State != admission.Admitted }

// Behind reports whether the stream's lag is so large that query responses must be marked.
func (s *flow) Behind() bool { return s.watch != nil && s.watch.behind }

// Pause stops reading a watched stream that a handover has frozen. The successor reads the remaining batches.
func (s *flow) Pause() {
	if w := s.watch; w != nil && w.sock != nil {
		w.State = admission.Paused
		w.paused = true
		w.pingedAt = 0
		w.sock.SetIntake(true, false)
	}
}

// ConfirmedSince reports whether a ping that was sent at t or later has found no backlog. The publisher has then
// received all that this node sent before t, such as the subscription, and this node has read all that the publisher
// sent before t. Until then, ConfirmedSince starts the pings. It returns true for a socket without pings, so the caller
// must also allow enough time.
func (s *flow) ConfirmedSince(t time.Time) bool {
	if s.owner.FlowSocket() == nil || s.meter.Drained() >= s.loop.clock(t) {
		return true
	}
	s.verify(s.loop.clock(s.loop.cfg.Transport.Now()))
	return false
}

// SampleUntimed pings a stream whose batches have no timestamps, because nothing else would show its backlog. A loop
// samples only one such stream per tick. That is enough: an overloaded node delays all its streams, and after one late
// response the others are pinged too.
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

// verify begins to watch a stream that shows no sign of a backlog, so that a ping can confirm that it is current.
func (s *flow) verify(now time.Duration) {
	if s.watch == nil && s.owner.FlowSocket() != nil {
		s.meter.AssumeCurrent(now)
		s.beginWatch(now)
	}
}

// beginWatch adds the stream to those that the loop pings, and visits at each admission step.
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

// fastStream is the rate, in batches per second, from which a paused stream would soon reach its publisher's high-water
// mark and lose batches. The socket keeps buffering such a stream while it is paused. For slower streams, that would
// only cost CPU.
const fastStream = 100

// flowWatch is the state of a stream that is not known to be current. The watch has ended once stream.watch no longer
// points to it.
type flowWatch struct {
	admission.Stream
	stream   *flow
	sock     transport.Socket // nil if the stream cannot be pinged, and therefore is never paused
	trend    admission.Trend  // replaces pings if sock is nil
	paused   bool             // sock is paused
	behind   bool             // see flow.Behind
	pingedAt time.Duration    // when the unanswered ping was sent; 0 = none
	batches  int              // the number that have arrived during the watch
	from     time.Duration    // when the engine published the first of those batches
	firstAt  time.Duration    // when that batch arrived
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

// lag returns the age of the stream's backlog in the network and the sockets. If the stream cannot be pinged, the
// result relies on timestamps alone.
func (w *flowWatch) lag(now time.Duration) time.Duration {
	if w.sock == nil {
		return w.stream.meter.Age()
	}
	return w.stream.meter.Lag(now)
}

// endIfCurrent ends the watch if the stream is being read and its lag is small. A stream without pings also counts as
// current once its lag is steady, because a constant lag looks like a difference between the clocks.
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

// observe updates the fields of admission.Stream, which are the inputs of the next admission step. It ends the watch if
// the stream has caught up, and drops the backlog of a stream that has been paused for too long.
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

// carryOut pauses or resumes the socket, as the latest admission step has decided.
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

// ping sends a ping, unless one is in flight. While the node has unread input, an admitted stream with timestamps is
// not pinged, because the cause of its lag is already known.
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
