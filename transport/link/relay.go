package link

import (
	"encoding/binary"
	"sync/atomic"
	"time"
)

// Routing messages are requests and responses with the RPC ID 0, which no RPC uses.
const (
	methodProbe   = "link.probe"   // no body
	methodRelay   = "link.relay"   // destination | message
	methodRelayed = "link.relayed" // origin | message
)

const (
	// relayCandidates limits the peers that one round of probes tries as relays.
	relayCandidates = 3
	// The first quickRounds rounds of probes are one Heartbeat apart. Later rounds are one Idle apart.
	quickRounds = 4
	// overloadMemory is how long further relays are attributed to an overload that has been logged.
	overloadMemory = time.Minute
)

// route is the path to one peer. Apart from the atomics, it is guarded by Hub.dispatch.
type route struct {
	via   atomic.Pointer[peer] // the relay; nil = direct
	heard atomic.Int64         // clock: the last direct message

	rounds    int   // rounds of probes since the direct path became suspect; 0 = not suspect
	suspected clock // when it became suspect
	nextRound clock // when the next round is due
	direct    clock // the last direct reply; 0 = never
	relayed   clock // the last reply through via
	warned    bool  // the failure of the direct path has been logged
}

// isRouting reports whether the body of a request or response has the RPC ID 0.
func isRouting(body []byte) bool {
	return len(body) >= 16 && binary.LittleEndian.Uint64(body[8:]) == 0
}

// suspectAfter is how long a path may be quiet before it is probed. A healthy peer sends once per Idle.
func (c *Config) suspectAfter() clock { return c.Idle * 3 / 2 }

// routing returns the header of a routing request.
func (h *Hub) routing(method string) []byte {
	return request{boot: h.cfg.Boot, method: method}.append(make([]byte, 0, 96), h.tag)
}

// transmit sends a message to a peer through a relay, or directly if via is nil.
func (h *Hub) transmit(to, via *peer, parts ...[]byte) bool {
	mesh := h.currentMesh()
	switch {
	case mesh == nil:
		return false
	case via == nil:
		return mesh.Send(to.name, parts...)
	}
	return mesh.Send(via.name, append([][]byte{appendShort(h.routing(methodRelay), to.name)}, parts...)...)
}

// tickRoute probes a suspect path, and returns when the next round is due.
func (h *Hub) tickRoute(p *peer, now clock) (due clock) {
	r := &p.route
	if r.rounds == 0 && now-clock(r.heard.Load()) <= h.cfg.suspectAfter() {
		return farFuture
	}
	if r.rounds == 0 || now >= r.nextRound {
		h.probe(p, now)
	}
	return r.nextRound
}

// probe sends one round of probes. The first round is direct only, so a late heartbeat
// involves no third node.
func (h *Hub) probe(p *peer, now clock) {
	r, probe := &p.route, h.routing(methodProbe)
	r.rounds++
	if r.nextRound = (now/h.cfg.Idle + 1) * h.cfg.Idle; r.rounds <= quickRounds {
		r.nextRound = now + h.cfg.Heartbeat
	}
	h.transmit(p, nil, probe)
	if r.rounds == 1 {
		r.suspected = now
		return
	}
	via := r.via.Load()
	if via != nil {
		h.transmit(p, via, probe)
		switch age := now - r.relayed; {
		case age <= h.cfg.suspectAfter():
			return
		case age > h.cfg.Timeout:
			h.log.Debug("peer is no longer reachable through a relay", "peer", p.name, "relay", via.name)
			r.via.Store(nil)
		}
	}
	if h.cfg.Congested != nil && now-r.suspected < h.cfg.Timeout && h.cfg.Congested(p.name) {
		return
	}
	left := relayCandidates
	for _, other := range *h.peers.Load() { // in random order
		if other != via && other.route.rounds == 0 && left > 0 {
			h.transmit(p, other, probe)
			left--
		}
	}
}

// onRouting handles a routing request that came through via, or directly if that is nil.
func (h *Hub) onRouting(p, via *peer, body []byte) error {
	m, err := parseRequest(body)
	if err != nil {
		return err
	}
	if m.method == methodProbe {
		h.onProbe(p, via, m.boot)
		return nil
	}
	r := decoder{b: m.body}
	name := string(r.short())
	switch {
	case r.bad || via != nil: // a message is relayed once at most
		return errWire
	case m.method == methodRelayed:
		h.deliver(name, p, r.b)
	case m.method == methodRelay:
		if to := (*h.peers.Load())[name]; to != nil && h.transmit(to, nil, appendShort(h.routing(methodRelayed), p.name), r.b) {
			h.count.relayed.Add(uint64(len(r.b)))
		}
	}
	return nil
}

// onProbe replies on the path of the probe. A relayed probe means that the peer gets no direct reply. That is
// the only sign that the direction from this node to the peer has failed, so onProbe starts probing too.
func (h *Hub) onProbe(p, via *peer, boot uint64) {
	h.transmit(p, via, response{boot: boot}.append(nil, h.tag))
	if via == nil {
		return
	}
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	// On a slow network, two nodes would otherwise restart each other's probing forever.
	if r, now := &p.route, h.now(); r.rounds == 0 && (r.direct == 0 || now-r.direct > h.cfg.suspectAfter()) {
		h.probe(p, now)
		h.tickSoon()
	}
}

// onProbeReply adopts a path that has carried a round trip. The direct one always wins.
func (h *Hub) onProbeReply(p, via *peer) {
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	r, now := &p.route, h.now()
	switch current := r.via.Load(); {
	case via == nil:
		if r.warned {
			h.log.Info("peer is directly reachable again", "peer", p.name)
		}
		r.via.Store(nil)
		r.rounds = 0
		r.direct = now
		r.warned = false
	case r.rounds == 0:
	case via == current:
		r.relayed = now
		h.warnOfRelay(p, via, now) // not at its first use, because a restarted peer often responds through a relay first
	case current == nil || now-r.relayed > h.cfg.suspectAfter():
		h.log.Debug("using a relay", "peer", p.name, "relay", via.name)
		r.via.Store(via)
		r.relayed = now
	}
}

// warnOfRelay logs the cause of a relay once. Overloaded nodes respond late on every path, so their relays come
// and go, and say nothing about the network. The caller holds h.dispatch.
func (h *Hub) warnOfRelay(p, relay *peer, now clock) {
	r := &p.route
	overloadKnown := now < h.dispatch.overloadEnds
	switch {
	case h.cfg.Congested != nil && h.cfg.Congested(p.name):
		if !overloadKnown {
			h.log.Warn("peers respond late because nodes lack CPU or bandwidth; kvcluster status shows which", "first_peer", p.name)
		}
		h.dispatch.overloadEnds = now + overloadMemory
	case !r.warned && !overloadKnown && now-r.suspected > h.cfg.Timeout:
		h.log.Warn("peer is not directly reachable: using a relay", "peer", p.name, "relay", relay.name)
		r.warned = true
	}
}

// Relay returns the node that forwards messages to a peer, or "" if they go directly.
func (h *Hub) Relay(name string) string {
	if p := (*h.peers.Load())[name]; p != nil {
		if via := p.route.via.Load(); via != nil {
			return via.name
		}
	}
	return ""
}

// CutLasts reports whether the direct path to a peer has failed for longer than Timeout since the peer became alive.
// A shorter failure says nothing about the network: a peer that has just started, or is busy, often responds
// through a relay first.
func (h *Hub) CutLasts(name string, aliveFor time.Duration) bool {
	p := (*h.peers.Load())[name]
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	return p != nil && p.route.rounds > 0 && min(h.now()-p.route.suspected, aliveFor) > h.cfg.Timeout
}

// state reports whether the direct path has failed, and the name of the relay, if any.
func (r *route) state(cfg *Config, now clock) (failed bool, relay string) {
	if via := r.via.Load(); via != nil {
		return true, via.name
	}
	return r.rounds > 0 && now-r.suspected > cfg.Timeout, ""
}
