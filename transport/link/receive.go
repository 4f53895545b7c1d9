package link

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// maxLogged limits the entries that once remembers. The set is cleared when it is full.
const maxLogged = 1024

// receive is the mesh's message handler, which runs for several connections at once. It blocks until Run starts.
func (h *Hub) receive(from string, message []byte) {
	if !h.running.Load() { // a receive takes the channel's lock, even if it is closed
		<-h.ready
	}
	if h.running.Load() {
		h.deliver(from, nil, message)
	}
}

// deliver handles a message that came through a relay, or directly if via is nil.
func (h *Hub) deliver(from string, via *peer, message []byte) {
	p := (*h.peers.Load())[from]
	if p == nil {
		if !h.onFormerPeerOver(from, message) {
			h.count.unknownPeers.Add(1)
		}
		return
	}
	if len(message) < headerSize || message[0] != magic0 || message[1] != magic1 {
		h.malformed(from)
		return
	}
	now := h.now()
	if via == nil {
		p.route.heard.Store(int64(now))
	}
	k, body := kind(message[3]), message[headerSize:]
	if h.drops(k) {
		return
	}
	if k == kindRefuse {
		h.onProbeReply(p, via) // the path works
		h.refused(p, string(body))
		return
	}
	if why := h.foreign(message[2], k, binary.LittleEndian.Uint32(message[4:]), body); why != "" {
		h.refuse(p, why)
		return
	}
	var err error
	switch {
	case k == kindRequest && isRouting(body):
		err = h.onRouting(p, via, body)
	case k == kindResponse && isRouting(body):
		h.onProbeReply(p, via)
	// RPCs do not take h.dispatch.
	case k == kindRequest:
		err = h.calls.onRequest(p, now, body, via == nil)
	case k == kindResponse:
		err = h.calls.onResponse(p, body)
	case k == kindCancel:
		err = h.calls.onCancel(p, body)
	default:
		err = h.onSessionMessage(p, k, body)
	}
	if err != nil {
		h.malformed(from)
	}
}

// onSessionMessage passes a message to the peer's state machines. deliverEvents releases p.out.
func (h *Hub) onSessionMessage(p *peer, k kind, body []byte) error {
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	if (*h.peers.Load())[p.name] != p || !h.running.Load() {
		return nil // the peer was removed in the meantime, or the hub is stopping
	}
	now := h.now()
	switch k {
	case kindOpen:
		m, err := parseOpen(body)
		if err != nil {
			return err
		}
		if p.in.onOpen(now, m, p.tx) {
			p.out.Lock()
			p.out.retry(now)
			p.out.Unlock()
			h.tickSoon()
		}
	case kindAccept:
		m, err := parseAccept(p.name, body)
		if err != nil {
			return err
		}
		p.out.Lock()
		p.out.onAccept(now, m, p.tx)
		h.deliverEvents(p)
	case kindUnknown, kindOver:
		s, err := parseSession(p.name, body)
		if err != nil {
			return err
		}
		if k == kindOver {
			h.onOver(p, now, s)
			break
		}
		p.out.Lock()
		p.out.onUnknown(now, s)
		h.deliverEvents(p)
	case kindAck:
		m, err := parseAck(p.name, body)
		if err != nil {
			return err
		}
		h.onAck(p, now, m)
	case kindData:
		m, err := parseData(p.name, body)
		if err != nil {
			return err
		}
		h.onData(p, now, m)
	case kindBoth:
		m, a, err := parseBoth(p.name, body)
		if err != nil {
			return err
		}
		h.onAck(p, now, a)
		h.onData(p, now, m)
	default:
		return errWire
	}
	return nil
}

func (h *Hub) onOver(p *peer, now clock, s Session) {
	p.out.Lock()
	p.out.onOver(now, s)
	h.deliverEvents(p)
	h.tickSoon() // to report the lapse
}

// onFormerPeerOver handles an Over message from a node that is not a peer, and reports whether the message was
// one. A member that leaves is often removed from the peers before its Over arrives.
func (h *Hub) onFormerPeerOver(from string, message []byte) bool {
	if len(message) < headerSize || message[2] != version || kind(message[3]) != kindOver || binary.LittleEndian.Uint32(message[4:]) != h.tag {
		return false
	}
	s, err := parseSession(from, message[headerSize:])
	if err != nil {
		return false
	}
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	h.mu.Lock()
	parting := slices.Concat(h.dispatch.leaving, h.mu.removed)
	h.mu.Unlock()
	for _, p := range parting {
		if p.name == from {
			h.onOver(p, h.now(), s)
		}
	}
	return true
}

func (h *Hub) onAck(p *peer, now clock, m ack) {
	if p.transit.note(now, m.session.ReceiverBoot, clockOf(m.stamp)) {
		h.timeRoundTrip(p)
	}
	p.out.Lock()
	p.out.onAck(now, m, p.tx)
	h.deliverEvents(p)
	p.out.Lock()
	p.out.releaseEcho()
	p.out.Unlock()
}

func (h *Hub) onData(p *peer, now clock, m data) {
	if s := p.ended.Load(); s != nil && p.in.session == *s {
		p.in.gone()
	}
	p.in.oldestEcho = clock(h.receivesSince.Load())
	from, to := p.in.onData(now, m, p.tx)
	p.noteBacklog(m.session, m.last, now)
	p.publish()
	if from < to {
		p.acks.Lock()
		applied := p.acks.applied
		p.acks.Unlock()
		h.dispatch.ack = p.in.appendAck(h.dispatch.ack[:0], now, applied, from, to)
		p.tx(h.dispatch.ack)
	}
}

// foreign returns the reason to refuse a message from another cluster or protocol version, or "".
func (h *Hub) foreign(v uint8, k kind, tag uint32, body []byte) string {
	if v != version {
		return fmt.Sprintf("node %s speaks version %d of the link protocol, not %d", h.cfg.Name, version, v)
	}
	name := ""
	if k == kindOpen {
		if m, err := parseOpen(body); err == nil && m.cluster != h.cfg.Cluster {
			name = fmt.Sprintf(" %.255q", m.cluster)
		}
	}
	if tag != h.tag || name != "" {
		return fmt.Sprintf("node %s belongs to cluster %q, not to%s another", h.cfg.Name, h.cfg.Cluster, name)
	}
	return ""
}

// refuse sends Refuse to a node of another cluster or protocol version.
func (h *Hub) refuse(p *peer, why string) {
	h.count.refused.Add(1)
	if h.once(p.name, why) {
		h.log.Error("peer refused", "peer", p.name, "reason", why)
	}
	p.tx(appendRefusal(nil, h.tag, why))
}

// refused handles a Refuse message. It fails all pending RPCs to the peer.
func (h *Hub) refused(p *peer, why string) {
	if len(why) > 1024 {
		why = why[:1024]
	}
	p.out.Lock()
	changed := p.out.onRefuse(why)
	p.out.Unlock()
	if changed {
		h.log.Error("refused by peer", "peer", p.name, "reason", why)
	}
	h.calls.failAll(p.name, fmt.Errorf("%w: %s", ErrRefused, why))
}

func (h *Hub) malformed(from string) {
	h.count.malformed.Add(1)
	if h.once(from, "malformed") {
		h.log.Error("malformed messages are dropped", "peer", from)
	}
}

// once returns true the first time that it is called for a peer and a reason.
func (h *Hub) once(peer, reason string) bool {
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	key := peer + " " + reason
	if h.dispatch.logged[key] {
		return false
	}
	if len(h.dispatch.logged) >= maxLogged {
		clear(h.dispatch.logged)
	}
	h.dispatch.logged[key] = true
	return true
}

// inSink forwards the events of one peer's incoming state machine to the Handler. It runs under Hub.dispatch.
type inSink struct {
	h *Hub
	p *peer
}

func (i *inSink) onSession(s Session) {
	p := i.p
	p.acks.Lock()
	p.acks.session, p.acks.delivered, p.acks.applied = s, 0, 0
	p.acks.dirty, p.acks.since, p.acks.backlog = true, 0, nil
	p.trimBacklog()
	p.acks.Unlock()
	signal(i.h.wakeUrgent) // send the first acknowledgement soon, because the sender needs a new stamp
	p.live.Store(&liveSession{session: s})
	i.h.log.Debug("session of a peer", "session", s)
	i.h.handler.OnSession(s)
}

func (i *inSink) onFrame(s Session, n uint64, payload []byte) {
	p := i.p
	p.acks.Lock()
	if p.acks.delivered == p.acks.applied {
		p.workingSince.Store(int64(i.h.now()))
	}
	p.acks.delivered = n
	p.acks.newBytes += int64(len(payload))
	p.acks.Unlock()
	i.h.handler.OnFrame(s, n, payload)
}

func (i *inSink) onSilence(s Session) {
	i.p.publish()
	i.h.log.Warn("peer is silent", "session", s)
	i.h.handler.OnSilence(s)
}

func (i *inSink) onResume(s Session) {
	i.h.log.Info("peer is back without loss", "session", s)
	i.h.handler.OnResume(s)
	i.p.publish()
}
