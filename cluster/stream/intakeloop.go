package stream

import (
	"iter"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// silentAfter is the silence after which a stream may be stalled and not idle. It is pinged if the node may be congested.
const silentAfter = 6 * admission.StepEvery

// Such pings are at least pingSpacing apart on average. Thousands at once would make the loop late, which would seem
// to confirm the congestion and bring more of them. A stall ends with at most maxPingBurst of unused time.
const (
	pingSpacing  = time.Millisecond
	maxPingBurst = silentAfter
)

// intakeConfig connects an intakeLoop to its event loop.
type intakeConfig struct {
	Transport transport.Loop
	Node      *admission.Node
	Loops     int             // the node's event loops
	Streams   iter.Seq[*flow] // all that the loop ingests
	Sources   func() int      // counts their sources
	// Frames returns how many frames the loop has written, and how many of them all replicas have applied.
	Frames func() (written, applied uint64)
	// Publish is called after each step with the streams whose lag must mark responses. It must not keep the slice.
	Publish func(now time.Time, late []lateFlow)
}

// intakeLoop is the only code that pauses the streams of a loop. It measures each stream's lag, supplies the inputs of
// package admission and carries out its decisions. A current stream costs one timestamp per batch. Any other is
// watched: pinged, and visited at each step. The loop's goroutine calls every method.
type intakeLoop struct {
	cfg      intakeConfig
	origin   time.Time // of the times in package admission
	queue    admission.Queue
	watches  []*flowWatch
	late     []lateFlow          // as last published
	queued   []*admission.Stream // reused argument of Queue.Step
	stepping bool                // a step is scheduled
	counted  int                 // see countStreams
	caughtUp int                 // see admission.Load
	sampled  bool                // a stream without timestamps was pinged in this tick
	lateAt   time.Duration       // when a current stream last had a batch that seemed late

	silent    int           // streams without a recent batch, at the latest verifySilent
	pingsUsed time.Duration // the time up to which its pings have used their spacing
}

// newIntakeLoop returns an intakeLoop without late streams.
func newIntakeLoop(cfg intakeConfig) *intakeLoop {
	return &intakeLoop{cfg: cfg, origin: cfg.Node.Origin()}
}

func (l *intakeLoop) clock(now time.Time) time.Duration { return now.Sub(l.origin) }

// countStreams updates this loop's part of the node's streams, and returns their sum.
func (l *intakeLoop) countStreams() int {
	before := l.counted
	l.counted = l.cfg.Sources()
	return int(l.cfg.Node.Streams.Add(int64(l.counted - before)))
}

// Tick adapts the loop to the node's congestion.
func (l *intakeLoop) Tick(now time.Time) {
	at := l.clock(now)
	p := l.cfg.Node.Pressure()
	congested := p.Cause == admission.Network
	l.sampled = false
	l.countStreams()
	l.cfg.Transport.SetCongested(congested)
	l.scheduleStep()
	if congested || l.suspectsLoss(at, p) {
		l.verifySilent(at)
	}
}

// suspectsLoss reports whether a recent batch seemed late for no known reason. Packet loss stalls some connections at
// once, and can take seconds to delay another for long enough to confirm the congestion.
func (l *intakeLoop) suspectsLoss(now time.Duration, p admission.Pressure) bool {
	return now-l.lateAt < admission.MarkFrom && p.Cause == "" && !p.Unread
}

// verifySilent pings the silent streams. If they are too many, each waits longer, so that all have their turn.
func (l *intakeLoop) verifySilent(now time.Duration) {
	due := max(silentAfter, time.Duration(l.silent)*pingSpacing)
	l.pingsUsed = max(l.pingsUsed, now-maxPingBurst)
	l.silent = 0
	for s := range l.cfg.Streams {
		if now-s.arrived >= silentAfter {
			l.silent++
		}
		if s.watch == nil && s.meter.Lag(now) >= due && l.pingsUsed < now {
			s.verify(now)
			if s.watch != nil { // it can be pinged
				l.pingsUsed += pingSpacing
			}
		}
	}
}

func (l *intakeLoop) scheduleStep() {
	if !l.stepping && (len(l.watches)+len(l.late) > 0 || l.cfg.Node.Pressure().Level == admission.Starved) {
		l.stepping = true
		l.cfg.Transport.AfterFunc(admission.StepEvery, l.step)
	}
}

// step pauses and resumes the watched streams, and publishes those that are behind.
func (l *intakeLoop) step() {
	now := l.cfg.Transport.Now()
	node := l.cfg.Node
	at := l.clock(now)
	p := node.Pressure()
	l.watches = slices.DeleteFunc(l.watches, func(w *flowWatch) bool {
		if w.stream.watch == w {
			w.observe(at, p)
		}
		return w.stream.watch != w
	})
	unpaced := false // a late stream that cannot be paused
	for _, w := range l.watches {
		if w.sock != nil && w.stream.owner.Move() != flowFrozen {
			l.queued = append(l.queued, &w.Stream)
		}
		unpaced = unpaced || w.sock == nil && w.Late(at)
	}
	sample := l.queue.Step(at, l.queued, admission.Load{
		Streams:   l.cfg.Sources(),
		Level:     p.Level,
		Turns:     p.CatchUpLimit(l.countStreams(), l.cfg.Loops),
		Shared:    &node.Turns,
		CaughtUp:  l.caughtUp,
		Congested: p.Cause == admission.Network,
	})
	sample.Late = sample.Late || unpaced
	node.Observe(sample)
	p = node.Pressure()
	if p.Level == admission.Starved {
		l.yieldToLinks(at)
	}
	for _, w := range l.watches {
		if w.sock != nil {
			w.carryOut(at, p)
		}
	}
	clear(l.queued)
	l.queued = l.queued[:0]
	l.caughtUp = 0
	l.stepping = false
	l.updateLate(at)
	l.cfg.Publish(now, l.late)
	l.scheduleStep()
}

// yieldToLinks pauses some current streams.
func (l *intakeLoop) yieldToLinks(now time.Duration) {
	all := l.cfg.Sources()
	left := l.queue.Spare(all-len(l.watches), all)
	for s := range l.cfg.Streams {
		if left == 0 {
			return
		}
		if s.watch != nil || s.owner.Move() != flowStaying {
			continue
		}
		s.verify(now)
		if s.watch != nil && s.watch.sock != nil {
			s.watch.State = admission.Paused
			left--
		}
	}
}

// applyWithin bounds the wait for the replicas. One that takes longer reports its own backlog.
const applyWithin = 2 * admission.MarkFrom

// lateFlow is a stream that is too far behind its engine, here or at a replica.
type lateFlow struct {
	Owner  flowOwner
	Lag    time.Duration
	Paused bool

	stream   *flow
	caughtUp time.Duration // when it was first seen not to be behind here; 0 = it is
	written  uint64        // the loop's frames at that time
}

// updateLate lists the streams that are behind, and those whose backlog is still on its way to the replicas. A stream
// catches up faster than its engine publishes, so a short delay of its frames can hide much older events.
func (l *intakeLoop) updateLate(now time.Duration) {
	kept := l.late[:0]
	if len(l.late) > 0 {
		written, applied := l.cfg.Frames()
		for _, x := range l.late {
			if x.caughtUp == 0 {
				x.caughtUp = now
				x.written = written
				x.Paused = false
			}
			if !x.stream.Behind() && applied < x.written && now-x.caughtUp < applyWithin {
				kept = append(kept, x)
			}
		}
	}
	clear(l.late[len(kept):])
	for _, w := range l.watches {
		if w.behind {
			kept = append(kept, lateFlow{Owner: w.stream.owner, Lag: w.Lag, Paused: w.paused, stream: w.stream})
		}
	}
	l.late = kept
}
