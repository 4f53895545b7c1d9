package link

import "github.com/kvcluster/kvcluster/indexer/metric"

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
