package server

var (
	descMembers      = desc("kvcluster_members", "Members of the cluster.", "state")
	descLeader       = desc("kvcluster_has_leader", "1 when this node knows a leader.")
	descMapIndex     = desc("kvcluster_map_index", "Raft index of this node's shard map.")
	descLease        = desc("kvcluster_lease_held", "1 when the leader has recently confirmed this node's shard map.")
	descMapAge       = desc("kvcluster_map_age_seconds", "Upper bound on the age of this node's shard map.")
	descBalance      = desc("kvcluster_balance_ratio", "Held blocks of the fullest member over its share; shares follow --weight.")
	descLogLag       = desc("kvcluster_log_lag_entries", "Raft entries stored on this node and not yet applied.")
	descPartitions   = desc("kvcluster_partitions", "Partitions with too few in-sync replicas (unready) or with none (unowned).", "state")
	descSlots        = desc("kvcluster_slots", "Slots that lost events (degraded) or are out of sync on this node (unreadable).", "state")
	descChanges      = desc("kvcluster_layout_changes", "Shard map changes in progress.")
	descForeignNodes = desc("kvcluster_strangers", "Foreign nodes that use this cluster's name.")
	descMachines     = desc("kvcluster_critical_machines", "Machines with several members whose loss would cost the quorum or a partition. 0 if there is only one machine.")
	descShortfall    = desc("kvcluster_memory_shortfall_bytes", "Replicas and streams for which no member has room, now or after the loss of one member.")
	descZoneCritical = desc("kvcluster_zone_critical", "1 when the loss of the zone would cost the quorum or a partition.", "failure_zone")
	descDiskFree     = desc("kvcluster_disk_free_bytes", "Free bytes on the file system of the data directory.")
	descDiskLow      = desc("kvcluster_disk_low", "1 when disk space is so low that this node avoids leadership.")
)

// collectCluster emits the metrics that a standalone node does not have.
func collectCluster(e emitter, node *NodeStatus) {
	s := node.Cluster
	e.Gauge(descMembers, float64(s.Alive), "alive")
	e.Gauge(descMembers, float64(max(0, s.Members-s.Alive)), "not_alive")
	e.Gauge(descLeader, oneIf(s.Leader != ""))
	e.Gauge(descMapIndex, float64(s.MapIndex))
	e.Gauge(descLease, oneIf(s.LeaseHeld))
	e.Gauge(descMapAge, node.MapAge.Seconds())
	if s.Balance > 0 {
		e.Gauge(descBalance, s.Balance)
	}
	e.Gauge(descLogLag, float64(s.LogLag))
	e.Gauge(descPartitions, float64(s.Unready), "unready")
	e.Gauge(descPartitions, float64(s.Unowned), "unowned")
	e.Gauge(descSlots, float64(s.Degraded), "degraded")
	e.Gauge(descSlots, float64(s.Unreadable), "unreadable")
	e.Gauge(descChanges, float64(s.Changes))
	e.Gauge(descForeignNodes, float64(len(s.Strangers)))
	for _, z := range s.Zones {
		e.Gauge(descZoneCritical, oneIf(z.Critical()), z.Name)
	}
	var machines, shortfall float64
	for _, m := range s.Machines {
		machines += oneIf(m.Critical())
	}
	for _, x := range s.Shortfalls {
		shortfall = max(shortfall, float64(x.Bytes))
	}
	e.Gauge(descMachines, machines)
	e.Gauge(descShortfall, shortfall)
	if s.Disk != nil {
		e.Gauge(descDiskFree, float64(s.Disk.Free))
		e.Gauge(descDiskLow, oneIf(s.Disk.Low))
	}
}
