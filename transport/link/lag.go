package link

import (
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// lagResolution is the resolution of Hub.Lag.
const lagResolution = 10 * time.Millisecond

// backlogEntry records that, at time at, the sender was known to have accepted all frames up to last. That
// includes frames that it has not transmitted yet because its window is full.
type backlogEntry struct {
	last uint64
	at   clock
}

// noteBacklog records the frames that a message of the active session announces.
func (p *peer) noteBacklog(s Session, last uint64, now clock) {
	p.acks.Lock()
	defer p.acks.Unlock()
	backlog, n := p.acks.backlog, len(p.acks.backlog)
	switch {
	case s != p.acks.session || last <= p.acks.applied || n > 0 && last <= backlog[n-1].last:
	case n > 0 && now-backlog[n-1].at < lagResolution:
		backlog[n-1].last = last
	default:
		p.acks.backlog = append(backlog, backlogEntry{last, now})
		p.trimBacklog()
	}
}

// trimBacklog drops the entries whose frames are applied, and updates backlogSince. The caller holds p.acks.
func (p *peer) trimBacklog() {
	p.acks.backlog = slices.DeleteFunc(p.acks.backlog, func(d backlogEntry) bool { return d.last <= p.acks.applied })
	if len(p.acks.backlog) == 0 {
		p.backlogSince.Store(0)
	} else {
		p.backlogSince.Store(int64(p.acks.backlog[0].at))
	}
}

// Lag returns the age of the oldest frame that this node knows of and has not applied. Sessions that
// are not current do not count, because their replicas are not read.
func (h *Hub) Lag() (lag time.Duration) {
	now := h.now()
	for _, p := range *h.peers.Load() {
		since, l := clock(p.backlogSince.Load()), p.live.Load()
		if since != 0 && l != nil && now <= clock(l.until.Load()) {
			lag = max(lag, now-since)
		}
	}
	return lag
}

// clockDrift is the inverse of the rate at which the clocks of two nodes may drift apart.
const clockDrift = 1000

// transit measures the one-way delay of a peer's messages, from the stamps in its acknowledgements. The fastest
// one defines the delay 0, so the clocks need not agree. Hub.dispatch guards boot and base.
type transit struct {
	boot      uint64       // the process whose clock base refers to
	base      clock        // arrival minus stamp of a message without delay
	delay, at atomic.Int64 // of the latest message, and the clock of its arrival
	lateAt    atomic.Int64 // when a message last had a delay of lateFrom; 0 = never
}

func (t *transit) note(now clock, boot uint64, stamp clock) {
	offset := now - stamp
	if boot != t.boot {
		t.boot, t.base = boot, offset
	}
	t.base = min(t.base+(now-clock(t.at.Load()))/clockDrift, offset)
	t.delay.Store(int64(offset - t.base))
	t.at.Store(int64(now))
	if time.Duration(offset-t.base) >= lateFrom {
		t.lateAt.Store(int64(now))
	}
}

// lateFrom is a delay that takes a long queue or repeated retransmission.
const lateFrom = 400 * time.Millisecond

// SinceLate returns the time since a message from any peer arrived late. Unlike TransitDelay, it sees a burst
// of retransmissions that ends with a fresh message.
func (h *Hub) SinceLate() time.Duration {
	since := time.Duration(math.MaxInt64)
	for _, p := range *h.peers.Load() {
		if at := clock(p.transit.lateAt.Load()); at != 0 {
			since = min(since, h.now()-at)
		}
	}
	return since
}

// TransitDelay returns how long messages wait in the network: the most of any peer, and the most that a majority
// of the peers have, which points to this node's own network card. Silent peers do not count.
func (h *Hub) TransitDelay() (worst, common time.Duration) {
	now, delays := h.now(), make([]time.Duration, 0, 16)
	for _, p := range *h.peers.Load() {
		if at := clock(p.transit.at.Load()); at != 0 && now-at < 3*h.cfg.Idle {
			delays = append(delays, time.Duration(p.transit.delay.Load()))
		}
	}
	if len(delays) == 0 {
		return 0, 0
	}
	slices.Sort(delays)
	return delays[len(delays)-1], delays[(len(delays)-1)/2]
}

// Silence returns the time since a message arrived directly from a peer.
func (h *Hub) Silence(peer string) time.Duration {
	p := (*h.peers.Load())[peer]
	if p == nil {
		return math.MaxInt64
	}
	return h.now() - clock(p.route.heard.Load())
}
