package link

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
)

// PeerStats describes the links to and from one peer. Counters start at zero when the peer is added.
type PeerStats struct {
	Peer string

	// Cut is true if the direct path has failed. Relay is the node that forwards messages instead, if any.
	Cut   bool
	Relay string

	// The outgoing direction. Up is true if a session is established. Retained is the size of the unacknowledged
	// frames in bytes, including overhead. InFlight is the payload bytes of those that have been transmitted.
	Session            Session
	Up, Lapsed         bool
	Refused            string // the reason that the peer gave for refusing this node
	Last, Sent, Acked  uint64 // latest frame accepted, transmitted and acknowledged
	Retained, InFlight int64
	Oldest             time.Duration // age of the oldest unacknowledged frame
	FramesOut          uint64
	BytesOut           uint64 // payload bytes, without resends
	MessagesOut        uint64 // messages with frames, and heartbeats
	WireOut            uint64 // bytes of all session messages, including headers, acknowledgements, heartbeats and resends
	CallsOut           uint64 // bytes of RPC messages
	Resent             uint64 // frames
	SessionsOut        uint64
	Lost               uint64 // sessions that ended

	// The incoming direction.
	Incoming   Session
	Current    bool
	Received   uint64 // latest frame delivered
	Applied    uint64 // latest frame applied
	Early      int    // frames buffered behind a missing one
	EarlyBytes int64  // their payload bytes
	FramesIn   uint64
	BytesIn    uint64
	Duplicates uint64
	Asks       uint64 // requests for missing frames
	Unknown    uint64 // messages of sessions that have ended or were never granted
	SessionsIn uint64
	Silences   uint64
	Serving    int64 // RPCs being served
}

// Stats holds the counters that are not specific to a peer.
type Stats struct {
	UnknownPeers uint64 // messages from unknown peers
	Refused      uint64 // messages from other clusters or protocol versions
	Malformed    uint64
	Calls        uint64 // RPCs made
	Served       uint64 // RPCs served
	Late         uint64 // responses to RPCs that had already ended
	Busy         uint64 // RPCs rejected with ErrBusy
	Relayed      uint64 // bytes forwarded between other nodes
}

// Stats returns the hub's counters.
func (h *Hub) Stats() Stats {
	return Stats{
		UnknownPeers: h.count.unknownPeers.Load(), Refused: h.count.refused.Load(), Malformed: h.count.malformed.Load(),
		Calls: h.calls.made.Load(), Served: h.calls.served.Load(), Late: h.calls.late.Load(), Busy: h.calls.busy.Load(),
		Relayed: h.count.relayed.Load(),
	}
}

// PeerStats returns the state of every peer, by name. It waits for a running Handler call, so it must not be
// called from the Handler.
func (h *Hub) PeerStats() map[string]PeerStats {
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	now := h.now()
	all := map[string]PeerStats{}
	for name, p := range *h.peers.Load() {
		in := p.in
		st := PeerStats{
			Peer:     name,
			Incoming: in.session, Current: now <= in.currentUntil(), Received: in.received,
			Early: len(in.early), EarlyBytes: in.earlyBytes,
			FramesIn: in.count.frames, BytesIn: in.count.bytes, Duplicates: in.count.duplicates, Asks: in.count.resendRequests,
			Unknown: in.count.unknown, SessionsIn: in.count.sessions, Silences: in.count.silences,
			Serving: p.serving.Load(),
		}
		st.Cut, st.Relay = p.route.state(&h.cfg, now)
		p.acks.Lock()
		st.Applied = p.acks.applied
		p.acks.Unlock()
		p.out.Lock()
		o := p.out.outgoing
		st.Session, st.Up, st.Lapsed, st.Refused = o.session, o.state == outUp, o.lapsed, o.refused
		st.Last, st.Sent, st.Acked = o.last, o.sent, o.acked
		st.Retained, st.InFlight = o.frames.bytes, o.inFlight
		if o.frames.len() > 0 {
			st.Oldest = now - o.frames.at(0).at
		}
		st.FramesOut, st.BytesOut, st.MessagesOut = o.count.frames, o.count.bytes, o.count.messages
		st.Resent, st.SessionsOut, st.Lost = o.count.resent, o.count.sessions, o.count.lost
		p.out.Unlock()
		st.WireOut, st.CallsOut = p.sessionBytes.Load(), p.callBytes.Load()
		all[name] = st
	}
	return all
}

// CollectMetrics implements metric.Source.
func (h *Hub) CollectMetrics(out metric.Sink) {
	s := h.Stats()
	for reason, n := range map[string]uint64{"unknown_peer": s.UnknownPeers, "refused": s.Refused, "malformed": s.Malformed} {
		out.Counter("kvcluster_link_dropped_messages_total", "Messages from other nodes that were dropped.", n, "reason", reason)
	}
	for kind, n := range map[string]uint64{"made": s.Calls, "served": s.Served, "late": s.Late, "busy": s.Busy} {
		out.Counter("kvcluster_link_rpcs_total", "RPCs made, served, answered too late, or rejected as busy.", n, "kind", kind)
	}
	out.Counter("kvcluster_link_relayed_bytes_total", "Bytes forwarded between nodes that cannot reach each other.", s.Relayed)
	relayed := 0.0
	for name, p := range h.PeerStats() {
		peer := []string{"peer", name}
		if p.Relay != "" {
			relayed++
		}
		out.Counter("kvcluster_link_resent_frames_total", "Frames sent to the peer again.", p.Resent, peer...)
		out.Counter("kvcluster_link_resend_requests_total", "Requests to the peer for missing frames.", p.Asks, peer...)
		out.Counter("kvcluster_link_duplicate_frames_total", "Frames received more than once.", p.Duplicates, peer...)
		out.Counter("kvcluster_link_sessions_total", "Outgoing sessions started.", p.SessionsOut, peer...)
		out.Counter("kvcluster_link_sessions_lost_total", "Outgoing sessions lost.", p.Lost, peer...)
		out.Counter("kvcluster_link_silences_total", "Times the incoming session fell silent.", p.Silences, peer...)
		out.Gauge("kvcluster_link_unacknowledged_bytes", "Bytes retained until the peer acknowledges them.", float64(p.Retained), peer...)
		out.Gauge("kvcluster_link_oldest_unacknowledged_seconds", "Age of the oldest unacknowledged frame.", p.Oldest.Seconds(), peer...)
	}
	out.Gauge("kvcluster_link_relayed_peers", "Peers that are reachable only through another node.", relayed)
}
