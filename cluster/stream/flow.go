package stream

import (
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// FlowMove is a stream's part in a handover.
type FlowMove uint8

// The values of Move.
const (
	FlowStaying FlowMove = iota
	FlowMoving           // the handover waits for it, so it is always read
	FlowFrozen           // its successor has the remainder
)

// FlowOwner is the stream as ingest knows it.
type FlowOwner interface {
	// FlowSocket returns the connected subscription, or nil if the stream cannot be pinged and paused.
	FlowSocket() transport.Socket
	Move() FlowMove
	// CanFailOver reports whether another node could replay the backlog.
	CanFailOver() bool
	// OnLag is called at each step while the stream is not known to be current. changed is set if it has been paused,
	// resumed or admitted.
	OnLag(changed bool)
	// DropBacklog must reconnect, because the lag has reached admission.MaxDebt.
	DropBacklog(lag time.Duration)
}

// Flow is the lag of one stream's current connection.
type Flow struct {
	loop    *IntakeLoop
	owner   FlowOwner
	meter   admission.Meter
	watch   *flowWatch    // nil while the stream is current
	arrived time.Duration // when its latest batch did
}

// NewFlow returns a stream that is current. It must not be copied after its first use.
func (l *IntakeLoop) NewFlow(owner FlowOwner) Flow { return Flow{loop: l, owner: owner} }

// OnBatch records the arrival of a live batch. stamp is its time in Unix seconds, or 0.
func (s *Flow) OnBatch(now time.Time, stamp float64) {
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
func (s *Flow) needsPing() bool {
	if s.meter.Lag(s.arrived) < admission.CurrentWithin || s.owner.FlowSocket() == nil {
		return false
	}
	p := s.loop.cfg.Node.Pressure()
	return s.watch != nil || p.Cause != "" || p.Unread
}

func stampDuration(seconds float64) time.Duration { return time.Duration(min(seconds, 9e9) * 1e9) }

// Sent converts a batch's timestamp to this node's clock. It fails until a live batch has had one.
func (s *Flow) Sent(stamp float64) (_ time.Time, ok bool) {
	at, ok := s.meter.Sent(stampDuration(stamp))
	return s.loop.origin.Add(at), ok
}

// OnPong records the response to a ping; see transport.SubscribeHandler.
func (s *Flow) OnPong(drained bool) {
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
func (s *Flow) OnDisconnect() {
	s.meter = admission.Meter{}
	s.watch = nil
}

// Watched reports whether the stream may have a backlog.
func (s *Flow) Watched() bool { return s.watch != nil }

// replayable is the backlog, in batches, that another node can be expected to replay. Engines keep twice as many by default.
const replayable = 5000

// OutrunsReplay reports whether the stream's backlog may begin before the engine's replay buffer.
func (s *Flow) OutrunsReplay(now time.Time) bool {
	at, known := s.meter.BacklogReaches(replayable)
	return known && s.Watched() && s.loop.clock(now) > at
}

// Waits reports whether the stream has a backlog that admission has paused or limited.
func (s *Flow) Waits() bool { return s.watch != nil && s.watch.State != admission.Admitted }

// Behind reports whether its lag marks responses.
func (s *Flow) Behind() bool { return s.watch != nil && s.watch.behind }

// Pause stops reading a watched stream that has become Frozen.
func (s *Flow) Pause() {
	if w := s.watch; w != nil && w.sock != nil {
		w.State = admission.Paused
		w.paused = true
		w.pingedAt = 0
		w.sock.SetIntake(true, false)
	}
}

// ConfirmedSince reports whether the publisher has received all that this node sent before t, and this node all
// that the publisher sent. It pings until that is so. Without pings the caller must rely on time alone.
func (s *Flow) ConfirmedSince(t time.Time) bool {
	if s.owner.FlowSocket() == nil || s.meter.Drained() >= s.loop.clock(t) {
		return true
	}
	s.verify(s.loop.clock(s.loop.cfg.Transport.Now()))
	return false
}

// SampleUntimed pings one flowing stream without timestamps per tick. A full node delays all its streams, and
// one late response has the others pinged too.
func (s *Flow) SampleUntimed(now time.Time) {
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
func (s *Flow) verify(now time.Duration) {
	if s.watch == nil && s.owner.FlowSocket() != nil {
		s.meter.AssumeCurrent(now)
		s.beginWatch(now)
	}
}

func (s *Flow) beginWatch(now time.Duration) {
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
