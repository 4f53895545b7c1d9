package admission

import "time"

const (
	// levelFor is how long an observation holds for admission. Observers repeat it several times in that period.
	levelFor = 500 * time.Millisecond
	// causeFor is how long it holds for failure detection. It outlasts the retransmission timeouts of congestion.
	causeFor = 10 * time.Second
	// throttledFor outlasts a stop of the process, after which the leader's poll may be served before the next sample.
	throttledFor = 2 * levelFor
)

// Cause is the resource that a node lacks.
type Cause string

// The causes.
const (
	CPU     Cause = "cpu"
	Network Cause = "network"
	Disk    Cause = "disk" // only a quarantine has it; see Pressure.DiskStalled
)

// Sample is what a loop or the member observes at one moment. Only Queued may rest on the difference of two clocks alone.
type Sample struct {
	Streams     Level         // the result of Queue.Step
	Late        bool          // admitted streams, or half of the links, deliver late
	Repaying    bool          // a notable share of the streams is catching up
	Unread      bool          // input waits inside this process
	CPUShort    bool          // timers keep firing late. It never raises the level.
	Throttled   bool          // they are so late that reads at this node time out. It never raises the level.
	Queued      bool          // a message or timer seemed to wait, if only briefly. It never raises the level.
	LinkDelay   time.Duration // that most links have
	DiskStalled bool
	Sidelined   bool // the node must lose its streams, but serves replicas, whose frames need its NIC
}

// Pressure is the one state that admission, marks, failure detection and the status read.
type Pressure struct {
	Level Level
	// Cause is why the node was late within causeFor, or "". While it is set, a missed response proves no failure.
	Cause                          Cause
	Unread, DiskStalled, Sidelined bool // see Sample
	Throttled                      bool // see Sample
	Queued                         bool // within causeFor; see Sample
}

// History is when each kind of evidence was last observed. The zero value has observed none.
type History struct {
	levels                        [Starved + 1]time.Time
	late, disk, queued, sidelined time.Time
	cpuShort, throttled           time.Time
	unreadSince, unreadAt         time.Time // the latest period of unread input
	cause                         Cause
}

// Step returns the history after a sample.
func (h History) Step(now time.Time, s Sample) History {
	level := max(s.Streams, linkLevel(s.LinkDelay))
	if s.Unread {
		if now.Sub(h.unreadAt) >= levelFor {
			h.unreadSince = now
		}
		h.unreadAt = now
	}
	if s.CPUShort {
		h.cpuShort = now
	}
	if s.Throttled {
		h.throttled = now
	}
	known := h.At(now).Cause
	if s.Late || s.Repaying || level > Clear {
		h.late = now
		if s.Late || level >= Full || known == "" { // a backlog keeps the cause with which it began
			h.cause = h.bottleneck(now, known)
		}
	}
	if s.Queued {
		h.queued = now
	}
	if s.DiskStalled {
		h.disk = now
	}
	if s.Sidelined {
		h.sidelined = now
	}
	for l := Behind; l <= level; l++ {
		h.levels[l] = now
	}
	return h
}

// bottleneck returns why input is late. A short stall of the process does not outweigh known congestion.
// A lasting lack of CPU does, because input that is read late looks like input that arrives late.
func (h *History) bottleneck(now time.Time, known Cause) Cause {
	if now.Sub(h.cpuShort) < 2*levelFor {
		return CPU
	}
	if now.Sub(h.unreadAt) < 2*levelFor && (known != Network || h.unreadAt.Sub(h.unreadSince) >= 4*levelFor) {
		return CPU
	}
	return Network
}

// At returns the pressure at a time.
func (h *History) At(now time.Time) (p Pressure) {
	within := func(at time.Time, hold time.Duration) bool { return !at.IsZero() && now.Before(at.Add(hold)) }
	for p.Level < Starved && within(h.levels[p.Level+1], levelFor) {
		p.Level++
	}
	if within(h.late, causeFor) {
		p.Cause = h.cause
	}
	p.Unread = within(h.unreadAt, levelFor)
	p.Throttled = within(h.throttled, throttledFor)
	p.DiskStalled = within(h.disk, levelFor)
	p.Queued = within(h.queued, causeFor)
	p.Sidelined = within(h.sidelined, levelFor)
	return p
}
