package server

import "github.com/kvcluster/kvcluster/router/server/internal/metrics"

var (
	descMembers      = metrics.Desc("kvcluster_members", "Members of the cluster.", "state")
	descLeader       = metrics.Desc("kvcluster_has_leader", "1 when this node knows a leader.")
	descMapIndex     = metrics.Desc("kvcluster_map_index", "Raft index of this node's shard map.")
	descLease        = metrics.Desc("kvcluster_lease_held", "1 when the leader has recently confirmed this node's shard map.")
	descMapAge       = metrics.Desc("kvcluster_map_age_seconds", "Upper bound on the age of this node's shard map.")
	descLeaseFail    = metrics.Desc("kvcluster_lease_failures_total", "Renewals of the lease that failed.")
	descBalance      = metrics.Desc("kvcluster_balance_ratio", "Held blocks of the fullest member over its share; shares follow --weight.")
	descLogLag       = metrics.Desc("kvcluster_log_lag_entries", "Raft entries stored on this node and not yet applied.")
	descPartitions   = metrics.Desc("kvcluster_partitions", "Partitions with too few in-sync replicas (unready) or with none (unowned).", "state")
	descSlots        = metrics.Desc("kvcluster_slots", "Slots that lost events (degraded) or are out of sync on this node (unreadable).", "state")
	descChanges      = metrics.Desc("kvcluster_layout_changes", "Shard map changes in progress.")
	descForeignNodes = metrics.Desc("kvcluster_strangers", "Foreign nodes that use this cluster's name.")
	descMachines     = metrics.Desc("kvcluster_critical_machines", "Machines with several members whose loss would cost the quorum or a partition. 0 if there is only one machine.")
	descShortfall    = metrics.Desc("kvcluster_memory_shortfall_bytes", "Replicas and streams for which no member has room, now or after the loss of one member.")
	descZoneCritical = metrics.Desc("kvcluster_zone_critical", "1 when the loss of the zone would cost the quorum or a partition.", "failure_zone")
	descDiskFree     = metrics.Desc("kvcluster_disk_free_bytes", "Free bytes on the file system of the data directory.")
	descDiskLow      = metrics.Desc("kvcluster_disk_low", "1 when disk space is so low that this node avoids leadership.")

	descLinkUp      = metrics.Desc("kvcluster_link_up", "1 when frames can be sent to the peer.", "peer")
	descLinkBytes   = metrics.Desc("kvcluster_link_bytes_total", "Payload bytes of frames, resyncs and control messages. RPCs and headers are not counted.", "peer", "direction")
	descLinkWire    = metrics.Desc("kvcluster_link_wire_bytes_total", "All bytes sent to the peer above TCP, for sessions or for RPCs (calls).", "peer", "what")
	descFwdFrames   = metrics.Desc("kvcluster_forwarded_frames_total", "Frames sent to the peer for its replicas.", "peer")
	descFwdBlocks   = metrics.Desc("kvcluster_forwarded_blocks_total", "Stored blocks in the frames sent to the peer.", "peer")
	descFwdBytes    = metrics.Desc("kvcluster_forwarded_bytes_total", "Bytes of the frames sent to the peer, including removals.", "peer")
	descFwdKnown    = metrics.Desc("kvcluster_forwarded_known_blocks_total", "Forwarded blocks that the session had carried before. Each is sent as a reference, which saves 16 bytes.", "peer")
	descResyncBytes = metrics.Desc("kvcluster_fill_bytes_total", "Bytes sent to resync the peer's replicas.", "peer")

	descReads        = metrics.Desc("kvcluster_reads_total", "Index reads: local, sent to other nodes (remote), or served for other nodes.", "where")
	descReadsFailed  = metrics.Desc("kvcluster_read_calls_failed_total", "Read RPCs to other owners that failed.", "reason")
	descServedFailed = metrics.Desc("kvcluster_served_reads_failed_total", "Read RPCs from other nodes that this node rejected.", "reason")
	descHedges       = metrics.Desc("kvcluster_read_hedges_total", "Hedged read RPCs that were sent, and those that responded first.", "outcome")
	descHedgeDelay   = metrics.Desc("kvcluster_read_hedge_delay_seconds", "Delay before a read is hedged to a second owner.")
	descReplans      = metrics.Desc("kvcluster_read_replans_total", "Reads planned again because an owner had a newer shard map.")
	descUnreadable   = metrics.Desc("kvcluster_read_unreadable_slots_total", "Slots that an owner could not answer for.")
	descPartial      = metrics.Desc("kvcluster_partial_reads_total", "Requests with a partial response.", "reason")
	descStale        = metrics.Desc("kvcluster_stale_reads_total", "Requests that were marked stale or refused because the shard map was unconfirmed.", "outcome")
)

// collectCluster emits the metrics that a standalone node does not have.
func collectCluster(e metrics.Emitter, node *NodeStatus) {
	s := &node.Cluster
	r := &node.Search
	e.Gauge(descMembers, float64(s.Alive), "alive")
	e.Gauge(descMembers, float64(max(0, s.Members-s.Alive)), "not_alive")
	e.Gauge(descLeader, metrics.Bool(s.Leader != ""))
	e.Gauge(descMapIndex, float64(s.MapIndex))
	e.Gauge(descLease, metrics.Bool(s.LeaseHeld))
	e.Gauge(descMapAge, s.MapAge.Seconds())
	e.Counter(descLeaseFail, r.LeaseFailed)
	if s.Balance > 0 {
		e.Gauge(descBalance, s.Balance)
	}
	e.Gauge(descLogLag, float64(s.LogLag))
	e.Gauge(descPartitions, float64(s.Unready), "unready")
	e.Gauge(descPartitions, float64(s.Unowned), "unowned")
	e.Gauge(descSlots, float64(s.DegradedSlots), "degraded")
	e.Gauge(descSlots, float64(s.UnreadableSlots), "unreadable")
	e.Gauge(descChanges, float64(s.Changes))
	e.Gauge(descForeignNodes, float64(len(s.ForeignNodes)))
	for _, z := range s.Zones {
		e.Gauge(descZoneCritical, metrics.Bool(z.Critical()), z.Name)
	}
	var machines, shortfall float64
	for _, m := range s.Machines {
		machines += metrics.Bool(m.Critical())
	}
	for _, x := range s.Shortfalls {
		shortfall = max(shortfall, float64(x.Bytes))
	}
	e.Gauge(descMachines, machines)
	e.Gauge(descShortfall, shortfall)
	if s.Disk.Known {
		e.Gauge(descDiskFree, float64(s.Disk.Free))
		e.Gauge(descDiskLow, metrics.Bool(s.Disk.Low))
	}

	for i := range node.Peers {
		p := &node.Peers[i]
		e.Gauge(descLinkUp, metrics.Bool(p.Up), p.Peer)
		e.Counter(descLinkBytes, p.BytesOut, p.Peer, "out")
		e.Counter(descLinkBytes, p.BytesIn, p.Peer, "in")
		e.Counter(descLinkWire, p.WireOut, p.Peer, "sessions")
		e.Counter(descLinkWire, p.CallsOut, p.Peer, "calls")
		e.Counter(descFwdFrames, p.Frames, p.Peer)
		e.Counter(descFwdBlocks, p.Blocks, p.Peer)
		e.Counter(descFwdBytes, p.Bytes, p.Peer)
		e.Counter(descFwdKnown, p.Known, p.Peer)
		e.Counter(descResyncBytes, p.ResyncBytes, p.Peer)
	}

	e.Counter(descReads, r.Local, "local")
	e.Counter(descReads, r.Calls, "remote")
	e.Counter(descReads, r.Served, "served")
	for reason, n := range r.Failed {
		e.Counter(descReadsFailed, n, reason)
	}
	for reason, n := range r.ServedFailed {
		e.Counter(descServedFailed, n, reason)
	}
	e.Counter(descHedges, r.Hedges, "sent")
	e.Counter(descHedges, r.HedgesWon, "won")
	e.Gauge(descHedgeDelay, r.HedgeDelay.Seconds())
	e.Counter(descReplans, r.Replans)
	e.Counter(descUnreadable, r.Unreadable)
	for reason, n := range r.Partial {
		e.Counter(descPartial, n, reason)
	}
	e.Counter(descStale, r.Stale-min(r.Stale, r.Refused), "marked")
	e.Counter(descStale, r.Refused, "refused")
}
