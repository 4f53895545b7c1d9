package link

import (
	"slices"
	"time"
)

// debtStep is the resolution of Hub.Lag.
const debtStep = 10 * time.Millisecond

// debt says that the sender had accepted the frames up to last when a message arrived. Those that
// still wait there for credit are included.
type debt struct {
	last uint64
	at   clock
}

// owe records the frames that a message of the current session announces.
func (p *peer) owe(s Session, last uint64, now clock) {
	p.acks.Lock()
	defer p.acks.Unlock()
	owed, n := p.acks.owed, len(p.acks.owed)
	switch {
	case s != p.acks.session || last <= p.acks.applied || n > 0 && last <= owed[n-1].last:
	case n > 0 && now-owed[n-1].at < debtStep:
		owed[n-1].last = last
	default:
		p.acks.owed = append(owed, debt{last, now})
		p.settleDebts()
	}
}

// settleDebts forgets what has been applied. The caller holds p.acks.
func (p *peer) settleDebts() {
	p.acks.owed = slices.DeleteFunc(p.acks.owed, func(d debt) bool { return d.last <= p.acks.applied })
	if len(p.acks.owed) == 0 {
		p.owedSince.Store(0)
	} else {
		p.owedSince.Store(int64(p.acks.owed[0].at))
	}
}

// Lag returns the age of the oldest frame that this node knows of and has not applied. Sessions that
// are not current do not count, because their replicas are not read.
func (h *Hub) Lag() (lag time.Duration) {
	now := h.now()
	for _, p := range *h.peers.Load() {
		since, l := clock(p.owedSince.Load()), p.live.Load()
		if since != 0 && l != nil && now <= clock(l.until.Load()) {
			lag = max(lag, now-since)
		}
	}
	return lag
}
