package ingest

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/ingest/internal/wire"
	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/internal/transfer"
	"github.com/kvcluster/kvcluster/transport"
)

// Package admission decides which late streams are read. This file supplies its inputs and carries out its
// decisions. A current stream costs one timestamp per batch. Any other is watched: pinged, and visited at each step.

const (
	// silentAfter is the silence after which a congested node pings a stream, which may be stalled and not idle.
	silentAfter = 600 * time.Millisecond
	// fastStream is the rate, in batches per second, from which a paused stream would soon reach its publisher's
	// high-water mark. Buffering the others would only cost CPU.
	fastStream = 100
	// recently is how long a batch or a late socket counts as evidence.
	recently = time.Second
)

// intake is a loop's admission state. Only the loop goroutine uses it.
type intake struct {
	origin   time.Time // of the times in package admission
	queue    admission.Queue
	watches  []*lagWatch
	streams  []*admission.Stream // reused argument of Queue.Step
	stepping bool                // a step is scheduled
	caughtUp int                 // see admission.Load
	sampled  bool                // a stream without timestamps was pinged in this tick
	// From unreadSince to unreadAt, the transport has reported input that the loop was too busy to read.
	unreadSince, unreadAt time.Time
	cause                 Cause // why admitted streams were last late
	// input counts the live batches, and repaid those of the streams that catch up.
	input, repaid byteRate
}

// byteRate is a moving average over about half a second.
type byteRate struct {
	bytes     int // since at
	at        time.Duration
	perSecond float64
}

func (r *byteRate) update(now time.Duration) {
	const span = 0.5 // seconds
	r.perSecond = (r.perSecond*span + float64(r.bytes)) / (span + (now - r.at).Seconds())
	r.bytes, r.at = 0, now
}

// lagWatch is the state of a stream that is not known to be current. It has ended once st.watch differs.
type lagWatch struct {
	admission.Stream
	st       *stream
	sock     transport.FlowSocket // nil if the stream cannot be pinged, and therefore is never paused
	paused   bool                 // sock is paused
	pingedAt time.Duration        // when the unanswered ping was sent; 0 = none
	batches  int                  // that have arrived during the watch
	from     time.Duration        // when the first of them was published
	fast     bool                 // see fastStream
}

func (l *loop) clock(now time.Time) time.Duration { return now.Sub(l.intake.origin) }

// limit returns this loop's part of the node's limit for a kind of work.
func (l *loop) limit(w admission.Work) int {
	return (l.cfg.Admission.Level().Limits()[w] + l.cfg.Loops - 1) / l.cfg.Loops
}

// measure records the arrival of a live batch.
func (st *stream) measure(b wire.Batch) {
	now, stamp := st.src.loop.clock(st.src.lastMsg), time.Duration(min(b.Time, 9e9)*1e9)
	in := &st.src.loop.intake
	in.input.bytes += len(b.Payload)
	if st.waits() {
		in.repaid.bytes += len(b.Payload)
	}
	switch late := st.meter.OnBatch(now, stamp); {
	case st.watch != nil:
		st.watch.batches++
		st.watch.endIfCurrent(now)
	case late:
		st.beginWatch(now)
	}
}

func (st *stream) beginWatch(now time.Duration) {
	l, w := st.src.loop, &lagWatch{st: st, from: now - st.meter.Lag(now), Stream: admission.Stream{Watched: now}}
	if sock, ok := st.src.sock.(transport.FlowSocket); ok && sock.CanPing() {
		w.sock = sock
		w.ping(now)
	}
	st.watch, l.intake.watches = w, append(l.intake.watches, w)
	l.scheduleStep()
}

// verifyCurrent pings a stream for which nothing suggests a backlog, and nothing rules it out.
func (st *stream) verifyCurrent(now time.Duration) {
	if _, ok := st.src.sock.(transport.FlowSocket); ok && st.watch == nil && st.src.connected {
		st.meter.OnDrained(now - admission.CurrentWithin)
		st.beginWatch(now)
	}
}

// confirmedSince reports whether the publisher has received all that this node sent before t, and this node all
// that the publisher sent. It pings until that is so. Without pings the caller must rely on time alone.
func (st *stream) confirmedSince(t time.Time) bool {
	l := st.src.loop
	if sock, ok := st.src.sock.(transport.FlowSocket); !ok || !sock.CanPing() || st.drained >= l.clock(t) {
		return true
	}
	st.verifyCurrent(l.clock(l.tl.Now()))
	return false
}

// OnPong implements transport.PongHandler.
func (c subscriber) OnPong(drained bool) {
	st, l := c.s.streams[0], c.s.loop
	if w := st.watch; w != nil {
		if drained {
			st.meter.OnDrained(w.pingedAt)
			st.drained = max(st.drained, w.pingedAt)
		}
		w.pingedAt = 0
		w.endIfCurrent(l.clock(l.tl.Now()))
	}
}

// lag returns the stream's backlog in the network and the sockets. Without pings, only timestamps show it.
func (w *lagWatch) lag(now time.Duration) time.Duration {
	if w.sock == nil {
		return w.st.meter.Age(now)
	}
	return w.st.meter.Lag(now)
}

func (w *lagWatch) endIfCurrent(now time.Duration) {
	if w.lag(now) >= admission.CurrentWithin || w.State == admission.Paused {
		return
	}
	if w.State != admission.Admitted {
		w.Stream, w.paused = admission.Stream{Watched: now}, false
		w.st.src.loop.intake.caughtUp++
		w.st.src.markDirty()
	}
	if !w.st.meter.InEngine(now) {
		w.st.watch = nil
	}
}

// stopAtOverlap ends the reading of a late stream as soon as its successor has the remainder of the backlog.
func (w *lagWatch) stopAtOverlap(seq uint64) {
	s, h := w.st.src, &w.st.src.hand
	if h.phase != transfer.Offering || !h.Position.Set || seq < h.Position.Sequence || w.sock == nil {
		return
	}
	s.pollHandover(s.lastMsg)
	if h.phase == transfer.Frozen {
		w.State, w.paused, w.pingedAt = admission.Paused, true, 0
		w.sock.SetIntake(true, false)
	}
}

// forgetLag discards the measurements of a connection that has ended.
func (st *stream) forgetLag() { st.meter, st.watch = admission.Meter{}, nil }

// waits reports whether the stream has a backlog that admission has paused or limited.
func (st *stream) waits() bool { return st.watch != nil && st.watch.State != admission.Admitted }

// sampleUntimed pings one flowing source without timestamps per tick. A full node delays all its streams, and
// one late response has the others pinged too.
func (s *source) sampleUntimed(now time.Time) {
	in, at := &s.loop.intake, s.loop.clock(now)
	for _, st := range s.streams {
		if !in.sampled && !st.meter.Timed() && st.watch == nil && st.meter.Lag(at) >= silentAfter {
			st.verifyCurrent(at)
			in.sampled = st.watch != nil
		}
	}
}

// tickIntake adapts the loop to the node's congestion.
func (l *loop) tickIntake(now time.Time) {
	in, congested := &l.intake, l.cfg.Admission.Congested()
	in.input.update(l.clock(now))
	in.repaid.update(l.clock(now))
	in.sampled = false
	l.turns.next()
	if c, ok := l.tl.(transport.CongestionLoop); ok {
		c.SetCongested(congested)
	}
	l.scheduleStep()
	if !congested || in.bottleneck(now, true) == CPU {
		return
	}
	for _, s := range l.sources {
		for _, st := range s.streams {
			if at := l.clock(now); st.meter.Lag(at) >= silentAfter {
				st.verifyCurrent(at)
			}
		}
	}
}

func (l *loop) scheduleStep() {
	if !l.intake.stepping && (len(l.intake.watches) > 0 || l.cfg.Admission.Level() == admission.Starved) {
		l.intake.stepping = true
		l.tl.AfterFunc(admission.StepEvery, l.stepIntake)
	}
}

// stepIntake pauses and resumes the watched streams, and publishes those that are behind.
func (l *loop) stepIntake() {
	in, now := &l.intake, l.tl.Now()
	at, congested := l.clock(now), l.cfg.Admission.Congested()
	in.watches = slices.DeleteFunc(in.watches, func(w *lagWatch) bool {
		if w.st.watch == w {
			w.observe(now, congested)
		}
		return w.st.watch != w
	})
	for _, w := range in.watches {
		if w.sock != nil && w.st.src.hand.phase != transfer.Frozen {
			in.streams = append(in.streams, &w.Stream)
		}
	}
	congested = l.cfg.Admission.Congested()
	load := admission.Load{
		Streams: len(l.sources), Level: l.cfg.Admission.Level(), Turns: l.limit(admission.CatchUp), CaughtUp: in.caughtUp,
		Input: in.input.perSecond, Admitted: in.input.perSecond - in.repaid.perSecond, Congested: congested && in.cause != CPU,
	}
	l.cfg.Admission.Report(in.queue.Step(at, in.streams, load))
	if l.cfg.Admission.Level() == admission.Starved {
		l.yieldToLinks(at)
	}
	for _, w := range in.watches {
		if w.sock != nil {
			w.carryOut(at, congested)
		}
	}
	clear(in.streams)
	in.streams, in.caughtUp, in.stepping = in.streams[:0], 0, false
	l.publishLagging(now)
	l.scheduleStep()
}

// yieldToLinks pauses some current streams.
func (l *loop) yieldToLinks(now time.Duration) {
	left := l.intake.queue.Spare(len(l.sources)-len(l.intake.watches), len(l.sources))
	for _, s := range l.sources {
		if left == 0 {
			return
		}
		if s.sock == nil || s.hand.phase != transfer.Steady || s.streams[0].watch != nil {
			continue
		}
		s.streams[0].verifyCurrent(now)
		if w := s.streams[0].watch; w != nil && w.sock != nil {
			w.State, l.intake.cause = admission.Paused, l.intake.bottleneck(l.tl.Now(), l.cfg.Admission.Congested())
			left--
		}
	}
}

func (in *intake) noteUnread(now time.Time) {
	if now.Sub(in.unreadAt) >= recently/2 {
		in.unreadSince = now
	}
	in.unreadAt = now
}

// busy reports whether the loop has recently read its sockets late.
func (in *intake) busy(now time.Duration) bool {
	return in.origin.Add(now).Sub(in.unreadAt) < recently/2
}

// bottleneck returns why streams are late. A short stall of the loop does not outweigh known congestion.
func (in *intake) bottleneck(now time.Time, congested bool) Cause {
	if now.Sub(in.unreadAt) < recently && (!congested || in.unreadAt.Sub(in.unreadSince) >= 2*recently) {
		return CPU
	}
	return Network
}

// observe updates the inputs of a step, or ends the watch.
func (w *lagWatch) observe(now time.Time, congested bool) {
	st, s, l := w.st, w.st.src, w.st.src.loop
	in, at := &l.intake, l.clock(now)
	w.endIfCurrent(at)
	w.Lag, w.Urgent = w.lag(at), s.hand.phase != transfer.Steady
	arriving := now.Sub(s.lastMsg) < recently && l.clock(s.lastMsg) >= w.Watched
	w.Arriving = arriving || congested || in.busy(at)
	w.fast = float64(w.batches) > fastStream*max(at-w.Lag-w.from, admission.CurrentWithin).Seconds()
	if now.Before(st.overlap) { // the batches that a replay has overtaken are still to come
		st.overlap = now.Add(3 * l.cfg.ReplayTimeout)
	}
	if !w.Late(at) && w.State == admission.Admitted {
		return
	}
	if w.sock != nil {
		st.meter.OnBacklog(at)
	}
	if w.State == admission.Admitted {
		in.cause = in.bottleneck(now, congested)
	}
	if in.cause == Network && (arriving || w.paused) {
		l.cfg.Admission.ReportCongestion()
	}
	if w.State == admission.Paused && min(w.Lag, at-w.Watched) >= admission.MaxDebt {
		s.logWarning("dropping a backlog that this node cannot read; add nodes", "lag", w.Lag.Round(time.Second))
		subscriber{s}.OnDisconnect()
		s.closeSocket()
		s.open()
	}
}

// carryOut makes the socket follow the stream's state.
func (w *lagWatch) carryOut(now time.Duration, congested bool) {
	s := w.st.src
	if paused := w.State == admission.Paused; paused != w.paused {
		w.paused, w.pingedAt = paused, 0
		s.markDirty()
	}
	w.sock.SetIntake(w.paused, w.fast && !congested)
	if !w.paused {
		w.ping(now)
	}
}

// ping keeps one ping in flight. A busy loop saves those of admitted streams, because it knows why they are late.
func (w *lagWatch) ping(now time.Duration) {
	if w.pingedAt == 0 && (w.State != admission.Admitted || w.st.src.hand.phase != transfer.Steady || !w.st.meter.Timed() || !w.st.src.loop.intake.busy(now)) {
		w.sock.Ping()
		w.pingedAt = now
	}
}
