package link

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// methodRoundTrip has no body.
	methodRoundTrip = "link.roundtrip"
	// suspectFrom is a delay that is worth a round trip. A faster round trip shows that there is no queue.
	suspectFrom = 100 * time.Millisecond
	// lateFrom is a delay that takes a long queue or repeated retransmission.
	lateFrom = 4 * suspectFrom
)

// transit measures how long a peer's messages wait in the network. The stamps in its acknowledgements give the delay
// beyond that of the fastest one. That compares two clocks, so it counts only as far as a round trip on this node's
// clock confirms it. A round trip alone would blame both ends for one slow direction.
type transit struct {
	mu        sync.Mutex
	boot      uint64 // the process whose clock base refers to
	base      clock  // arrival minus stamp of a message without delay
	delay, at clock  // of the latest message, and its arrival
	lateAt    clock  // when a delay of lateFrom was last confirmed; 0 = never
	// peak is the highest arrival minus stamp among the recent messages with that delay, and peakAt its arrival.
	peak, peakAt clock // peakAt 0 = none

	askedAt   clock // when the latest round trip began; 0 = never
	ageAtAsk  clock // the age that the message before it had reached
	pending   bool
	roundTrip clock // the latest one of the current suspicion
}

// note records a message, and reports whether the caller must begin a round trip.
func (t *transit) note(now clock, boot uint64, stamp clock) (ask bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	offset, before := now-stamp, t.ageLocked(now)
	if boot != t.boot {
		t.boot, t.base, t.peakAt = boot, offset, 0
	}
	t.base = min(t.base, offset)
	t.delay, t.at = offset-t.base, now
	t.noteLate(now, offset)
	if t.delay < suspectFrom {
		t.roundTrip = 0
		return false
	}
	if t.pending || now-t.askedAt < 2*suspectFrom {
		return false
	}
	t.askedAt, t.ageAtAsk, t.pending = now, before, true
	return true
}

// noteLate confirms a late message by a slow round trip, or by the end of its burst. A step of a clock delays all
// later messages alike, and a slew changes their delay only gradually.
func (t *transit) noteLate(now, offset clock) {
	recent := t.peakAt != 0 && now-t.peakAt <= 2*lateFrom
	switch {
	case recent && t.peak-offset >= lateFrom-suspectFrom, min(t.delay, t.confirmed(now)) >= lateFrom:
		t.lateAt, t.peakAt = now, 0
	case t.delay >= lateFrom && (!recent || offset > t.peak):
		t.peak, t.peakAt = offset, now
	}
}

// confirmed returns the delay that round trips have shown.
func (t *transit) confirmed(now clock) clock {
	if t.pending {
		return max(t.roundTrip, now-t.askedAt)
	}
	return t.roundTrip
}

// onRoundTrip ends the round trip. If it was fast, the rest of the delay is a change of either clock.
func (t *transit) onRoundTrip(now clock, responded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.pending = false; !responded {
		return
	}
	t.roundTrip = now - t.askedAt
	if t.roundTrip < suspectFrom && t.roundTrip < t.delay {
		t.base, t.delay = t.base+t.delay-t.roundTrip, t.roundTrip
	}
}

// state returns the confirmed delay of the latest message, its arrival, and lateAt.
func (t *transit) state(now clock) (delay, at, lateAt clock) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return min(t.delay, t.confirmed(now)), t.at, t.lateAt
}

// age returns how long ago the latest message was sent. When a stalled connection resumes, its first messages are old,
// but a round trip has only begun. The silence before them confirms their delay meanwhile.
func (t *transit) age(now clock) clock {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ageLocked(now)
}

func (t *transit) ageLocked(now clock) clock {
	confirmed := t.roundTrip
	if t.pending {
		confirmed = max(confirmed, t.ageAtAsk+now-t.askedAt)
	}
	return now - t.at + min(t.delay, confirmed)
}

// timeRoundTrip measures one round trip to a peer. It does not wait.
func (h *Hub) timeRoundTrip(p *peer) {
	cancel := h.Ask(p.name, methodRoundTrip, h.cfg.Timeout, nil, func(_ []byte, err error) {
		p.transit.onRoundTrip(h.now(), err == nil || errors.Is(err, context.DeadlineExceeded))
	})
	time.AfterFunc(h.cfg.Timeout, func() { cancel(context.DeadlineExceeded) })
}

// Transit describes the path from one peer.
type Transit struct {
	Peer string
	// Delay is how long its messages wait in the network. It is valid unless the peer is Silent.
	Delay  time.Duration
	Silent bool
	// Overdue is the age of its latest message, if an idle peer's next one should have arrived by now; otherwise 0.
	Overdue time.Duration
	// SinceLate is the time since a message was late. Unlike Delay, it sees a burst of retransmissions that ends
	// with a fresh message.
	SinceLate time.Duration
}

// AppendTransits appends one entry for each peer.
func (h *Hub) AppendTransits(dst []Transit) []Transit {
	now := h.now()
	for _, p := range *h.peers.Load() {
		delay, at, lateAt := p.transit.state(now)
		x := Transit{Peer: p.name, Delay: delay, Silent: at == 0 || now-at >= 3*h.cfg.Idle, SinceLate: math.MaxInt64}
		if age := p.transit.age(now); at != 0 && age >= 3*h.cfg.Idle {
			x.Overdue = age
		}
		if lateAt != 0 {
			x.SinceLate = now - lateAt
		}
		dst = append(dst, x)
	}
	return dst
}

// SinceSuspect returns the time since a message on any link seemed to have waited, as after a retransmission.
func (h *Hub) SinceSuspect() time.Duration {
	since := time.Duration(math.MaxInt64)
	for _, p := range *h.peers.Load() {
		p.transit.mu.Lock()
		if p.transit.askedAt != 0 {
			since = min(since, h.now()-p.transit.askedAt)
		}
		p.transit.mu.Unlock()
	}
	return since
}

// Delays returns the highest delay, and the highest that a majority of the peers have, which points to this node's
// own network card. Silent peers do not count.
func Delays(transits []Transit) (worst, common time.Duration) {
	delays := make([]time.Duration, 0, 16)
	for _, x := range transits {
		if !x.Silent {
			delays = append(delays, x.Delay)
		}
	}
	if len(delays) == 0 {
		return 0, 0
	}
	slices.Sort(delays)
	return delays[len(delays)-1], delays[(len(delays)-1)/2]
}
