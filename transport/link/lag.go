package link

import (
	"math"
	"slices"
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

// trimBacklog drops the entries whose frames are applied, and updates the clocks of the lag. The caller holds p.acks.
func (p *peer) trimBacklog() {
	if p.acks.applied == p.acks.delivered {
		p.workingSince.Store(0)
	}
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
		lag = max(lag, p.lag(now))
	}
	return lag
}

// OwnLag returns the part of Lag during which delivered frames were always waiting to be applied. For the rest, this
// node had nothing to apply, because frames were lost or still on their way.
func (h *Hub) OwnLag() (lag time.Duration) {
	now := h.now()
	for _, p := range *h.peers.Load() {
		if since := clock(p.workingSince.Load()); since != 0 {
			lag = max(lag, min(p.lag(now), now-since))
		}
	}
	return lag
}

func (p *peer) lag(now clock) time.Duration {
	since, l := clock(p.backlogSince.Load()), p.live.Load()
	if since == 0 || l == nil || now > clock(l.until.Load()) {
		return 0
	}
	return now - since
}

// Silence returns the time since a message arrived directly from a peer.
func (h *Hub) Silence(peer string) time.Duration {
	p := (*h.peers.Load())[peer]
	if p == nil {
		return math.MaxInt64
	}
	return h.now() - clock(p.route.heard.Load())
}
