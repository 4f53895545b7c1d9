package link

import "slices"

// tick handles the timeouts of all links, stops removed peers and delivers the resulting events. It returns
// when the next tick is due if nothing else happens.
func (h *Hub) tick() (next clock) {
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	h.mu.Lock()
	removed := h.mu.removed
	h.mu.removed = nil
	h.mu.Unlock()
	now := h.now()
	next = (now/h.cfg.Idle + 1) * h.cfg.Idle
	for _, p := range *h.peers.Load() {
		p.out.Lock()
		p.out.tick(now, p.tx)
		next = min(next, p.out.due(now))
		refused := p.out.refused != ""
		h.deliverEvents(p)
		p.in.tick(now)
		if until := p.in.currentUntil(); until != 0 {
			next = min(next, until)
		}
		p.publish()
		if !refused { // the refusal of a probe would replace the more detailed one of Open
			next = min(next, h.tickRoute(p, now))
		}
	}
	for _, p := range removed {
		p.out.Lock()
		p.out.stop(now)
		h.deliverEvents(p)
		p.in.gone()
		p.live.Store(nil)
	}
	h.dispatch.leaving = append(h.dispatch.leaving, removed...)
	h.dispatch.leaving = slices.DeleteFunc(h.dispatch.leaving, func(p *peer) bool {
		p.out.Lock()
		p.out.tick(now, p.tx) // a stopped machine sends nothing; this only reports lapses
		done := len(p.out.lapsing) == 0
		h.deliverEvents(p)
		return done
	})
	if len(h.dispatch.leaving) > 0 {
		return now
	}
	return next
}

// deliverEvents passes the events of p's outgoing state machine to the Handler. The caller holds h.dispatch and
// p.out. deliverEvents unlocks p.out before it calls the Handler.
func (h *Hub) deliverEvents(p *peer) {
	h.dispatch.events = append(h.dispatch.events[:0], p.out.events...)
	p.out.events = p.out.events[:0]
	p.out.Unlock()
	for _, e := range h.dispatch.events {
		switch e.kind {
		case outPeerUp:
			h.log.Info("session opened", "session", e.session)
			h.handler.OnPeer(e.session, true)
		case outPeerDown:
			h.log.Warn("session lost", "session", e.session)
			h.tickSoon() // to open a new session
			h.handler.OnPeer(e.session, false)
		case outAck:
			h.handler.OnAck(e.session, e.n)
		case outLapse:
			h.handler.OnLapse(e.session, true)
		case outReturn:
			h.handler.OnLapse(e.session, false)
		}
	}
}

// publish updates the time until which Hub.Current considers the incoming session current. The caller holds
// Hub.dispatch.
func (p *peer) publish() {
	if l := p.live.Load(); l != nil {
		l.until.Store(int64(p.in.currentUntil()))
	}
}

// flush transmits waiting frames and due acknowledgements. It returns when the next acknowledgement is due.
func (h *Hub) flush() (due clock) {
	due = farFuture
	sent := false
	h.queued.Store(false)
	h.urgent.Store(false)
	for _, p := range *h.peers.Load() {
		if p.dirty.Swap(false) {
			sent = true
			p.out.Lock()
			p.out.flush(h.now(), p.tx)
			p.out.Unlock()
		}
		now := h.now()
		if at := p.ackAt(&h.cfg); now < at {
			due = min(due, at)
			continue
		}
		if m, ok := p.dueAck(&h.cfg, now, 0); ok {
			sent = true
			p.tx(m.append(make([]byte, 0, 64), h.tag))
		}
	}
	if sent {
		h.flushed.Store(int64(h.now()))
		h.sent.Store(true)
	}
	return due
}

// An acknowledgement skips AckDelay once Window/urgentAckDivisor bytes were delivered since the previous one.
const urgentAckDivisor = 8

// ackAt returns when an acknowledgement must be sent alone, unless it piggybacks on frames before then.
func (p *peer) ackAt(cfg *Config) clock {
	p.acks.Lock()
	defer p.acks.Unlock()
	return p.ackAtLocked(cfg)
}

func (p *peer) ackAtLocked(cfg *Config) clock {
	switch {
	case p.acks.session.Number == 0:
		return farFuture
	case p.acks.dirty && p.acks.newBytes >= cfg.Window/urgentAckDivisor:
		return p.acks.since
	case p.acks.dirty:
		return p.acks.since + cfg.AckDelay
	}
	return (p.acks.at/cfg.Idle + 1) * cfg.Idle
}

// dueAck returns an acknowledgement and records it as sent, if there is progress to report or a new stamp is
// due. If boot is not 0, the incoming session must belong to the sender's process with that boot ID.
func (p *peer) dueAck(cfg *Config, now clock, boot uint64) (ack, bool) {
	p.acks.Lock()
	defer p.acks.Unlock()
	s := p.acks.session
	if s.Number == 0 || boot != 0 && boot != s.SenderBoot || !p.acks.dirty && now/cfg.Idle == p.acks.at/cfg.Idle {
		return ack{}, false
	}
	p.acks.dirty, p.acks.at, p.acks.newBytes = false, now, 0
	return ack{session: s, stamp: stampAt(now), applied: p.acks.applied}, true
}
