package stream

import (
	"iter"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/transport"
)

// silentAfter is how long a stream may go without a batch before it may be stalled rather than idle. Such a stream is
// pinged if the network may be congested.
const silentAfter = 6 * admission.StepEvery

// The pings of silent streams are at least pingSpacing apart on average. Thousands at once would delay the loop, which
// would seem to confirm the congestion and cause more pings. After a time without pings, the loop may make up for at
// most maxPingBurst of that time.
const (
	pingSpacing  = time.Millisecond
	maxPingBurst = silentAfter
)

// intakeConfig connects an intakeLoop to its event loop.
type intakeConfig struct {
	Transport transport.Loop
	Node      *admission.Node
	Loops     int             // the node's event loops
	Streams   iter.Seq[*flow] // the flows of all sources that have a dialing socket
	Sources   func() int      // returns the number of the loop's sources
	// Frames returns how many frames the loop has written, and how many of them all replicas have applied.
	Frames func() (written, applied uint64)
	// Publish is called after each step with the streams whose lag must mark responses. It must not keep the slice.
	Publish func(now time.Time, late []lateFlow)
}

// intakeLoop decides which streams a loop reads when the node cannot keep up with all of them. It measures each
// stream's lag, passes the measurements to package admission, and pauses or resumes the sockets as that package
// decides. One such decision is a step.
//
// A current stream costs one timestamp per batch. Any other stream is watched: it is pinged, and visited at each step.
// Only the loop's goroutine calls the methods.
type intakeLoop struct {
	cfg      intakeConfig
	origin   time.Time // the zero of clock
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
	pingsUsed time.Duration // advances by pingSpacing with each ping of verifySilent
}

// newIntakeLoop returns an intakeLoop without late streams.
func newIntakeLoop(cfg intakeConfig) *intakeLoop {
	return &intakeLoop{cfg: cfg, origin: cfg.Node.Origin()}
}

// clock converts a time to the form that package admission uses.
func (l *intakeLoop) clock(now time.Time) time.Duration { return now.Sub(l.origin) }

// countStreams updates this loop's contribution to the node's count of streams, and returns that count.
func (l *intakeLoop) countStreams() int {
	before := l.counted
	l.counted = l.cfg.Sources()
	return int(l.cfg.Node.Streams.Add(int64(l.counted - before)))
}

// Tick passes the node's congestion to the transport, and pings silent streams if the network may have stalled them.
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

// suspectsLoss reports whether a recent batch seemed late although the node knows of no pressure. Packet loss may be
// the cause. It stalls some connections at once, whereas the delays that would confirm congestion can take seconds to
// appear.
func (l *intakeLoop) suspectsLoss(now time.Duration, p admission.Pressure) bool {
	return now-l.lateAt < admission.MarkFrom && p.Cause == "" && !p.Unread
}

// verifySilent pings the streams that have had no recent batch. The more such streams there are, the longer each waits
// between its pings, so that pingSpacing allows all of them a turn.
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

// scheduleStep sets the timer for the next step. No step runs while all streams are current, unless the node is
// Starved.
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

// yieldToLinks pauses some current streams, so that a Starved node has bandwidth for its links to the other members.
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

// applyWithin bounds how long a stream that has caught up stays late while the replicas apply its frames. A replica
// that takes longer reports its own backlog.
const applyWithin = 2 * admission.MarkFrom

// lateFlow is a stream that is too far behind its engine, here or at a replica.
type lateFlow struct {
	Owner  flowOwner
	Lag    time.Duration
	Paused bool

	stream   *flow
	caughtUp time.Duration // when the stream was first seen to have caught up on this node; 0 = not yet
	written  uint64        // the number of frames that the loop had written by then
}

// updateLate lists the streams that are behind, and those that have caught up but whose frames the replicas have not
// applied yet. A stream catches up faster than its engine publishes, so frames that are only slightly delayed can hold
// much older events.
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
