package server

import (
	"slices"
	"strconv"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/query"
)

var (
	descModels    = desc("dynamo_kvindexer_models", "Index groups: pairs of model and routing group.")
	descWorkers   = desc("dynamo_kvindexer_workers", "Registered workers.")
	descListeners = desc("dynamo_kvindexer_listeners", "Streams by state.", "status")
	descApplied   = desc("dynamo_kvrouter_kv_cache_events_applied", "Engine events by type and result.", "event_type", "status")
	descEventWarn = desc("dynamo_kvrouter_kv_cache_event_warnings", "Valid events that changed nothing.", "warning_kind")
	descMutation  = desc("dynamo_kvrouter_ckf_mutation_total", "Changes of the index that could not be made.", "outcome")
	descLower     = desc("dynamo_kvrouter_lower_tier_removal_total", "Removals below the device tier.", "outcome")

	descReady    = desc("kvcluster_ready", "1 when the node is ready to serve queries.")
	descDegraded = desc("kvcluster_degraded_streams", "Ranks that lost events and kept their blocks under --on-loss=keep.")
	descWarnings = desc("kvcluster_stream_warnings", "Ranks with a warning in /workers, by kind.", "kind")
	descLag      = desc("kvcluster_lag_seconds", "Time from a batch's engine timestamp until it is applied. For batches older than the connection, time since connecting.")
	descLostLog  = desc("kvcluster_access_log_lost_total", "Access log records that could not be written.")

	descHeld        = desc("kvcluster_index_held_blocks", "Blocks held, each counted for every rank that holds it.", "tier")
	descDistinct    = desc("kvcluster_index_distinct_blocks", "Blocks stored and held by at least one rank, summed over lanes.")
	descStored      = desc("kvcluster_index_stored_blocks", "Blocks that have storage, held or not.")
	descChains      = desc("kvcluster_index_chains", "Chains in the tree: sequences of blocks that are stored once for all holders.")
	descFrames      = desc("kvcluster_index_frames_total", "Frames applied.")
	descFaults      = desc("kvcluster_index_faults_total", "Frames rejected because they violate an invariant.")
	descBytes       = desc("kvcluster_index_bytes", "Live bytes of the index.", "purpose")
	descReserved    = desc("kvcluster_index_reserved_bytes", "Bytes that the index has taken from the operating system. This is what --memory-limit bounds.")
	descTranslators = desc("kvcluster_translators_reserved_bytes", "Bytes reserved for the engine hashes of the streams that this node ingests.")
	descLimbo       = desc("kvcluster_index_limbo_bytes", "Bytes that wait for readers before they can be used again.")

	descOldestPin = desc("kvcluster_index_oldest_pin_seconds", "Age of the oldest running index read.")
	descRevoked   = desc("kvcluster_index_revoked_queries_total", "Queries that started again because their reader stalled while memory ran short.")
	descWantShed  = desc("kvcluster_index_want_shed_blocks", "Blocks to drop to come below the memory limit.")

	descLaneApply   = desc("kvcluster_lane_apply_seconds", "Time that a frame takes from the queue of a lane into the tree, sampled for one frame in 64.", "lane")
	descLaneQueued  = desc("kvcluster_lane_queued_frames", "Frames waiting for a lane.", "lane")
	descLaneBusy    = desc("kvcluster_lane_busy_seconds_total", "Time in which a lane had work; its rate is the share of a core.", "lane")
	descLaneCPU     = desc("kvcluster_lane_cpu", "Core that a lane is pinned to; -1 = none.", "lane")
	descLaneFrames  = desc("kvcluster_lane_frames_total", "Frames applied by a lane.", "lane")
	descLaneStalled = desc("kvcluster_lane_stalled_total", "Times a writer waited for room in a lane's ring.", "lane")
)

// collectStatus emits what the Cluster interface reports.
func (r *Router) collectStatus(e emitter, node *NodeStatus) {
	view := r.cluster.View()
	e.Gauge(descModels, float64(len(view.Groups())))
	e.Gauge(descWorkers, float64(view.NumWorkers()))
	e.Gauge(descReady, oneIf(r.cluster.Ready().Ready))
	e.Counter(descLostLog, r.access.Lost())
	e.Histogram(descLag, node.Lag)
	collectEvents(e, node.Events)
	collectIndex(e, node)
	if node.Cluster != nil {
		collectCluster(e, node)
	}
	r.collectStreams(e, node.Node)
}

func collectEvents(e emitter, n EventCounts) {
	for _, typ := range []string{"stored", "removed", "cleared"} { // exported even at 0
		e.Counter(descApplied, n.Applied[EventResult{Type: typ, Status: "ok"}], typ, "ok")
	}
	for r, count := range n.Applied {
		if r.Status != "ok" {
			e.Counter(descApplied, count, r.Type, r.Status)
		}
	}
	e.Counter(descEventWarn, n.DuplicateStores, "duplicate_store")
	e.Counter(descMutation, n.UnknownRemoves, "unknown_remove")
	e.Counter(descMutation, n.CapacityExhausted, "capacity_exhausted")
	e.Counter(descLower, n.UnknownLowerRemoves, "removal_hashes_unknown")
	// There are no cache owners and no fan-out here: these outcomes cannot occur.
	for _, outcome := range []string{
		"removals_fanout_chunks", "removal_hashes_member_covered", "removal_hashes_legacy_deleted",
		"removal_hashes_owner_protected", "entries_kept_shared_owner",
	} {
		e.Counter(descLower, 0, outcome)
	}
}

func collectIndex(e emitter, node *NodeStatus) {
	x := node.Stats
	for t, n := range x.Held {
		e.Gauge(descHeld, float64(n), query.TierNames[t])
	}
	e.Gauge(descDistinct, float64(x.Distinct))
	e.Gauge(descStored, float64(x.Stored))
	e.Gauge(descChains, float64(x.Chains))
	e.Counter(descFrames, x.Frames)
	e.Counter(descFaults, x.Faults)
	for purpose, n := range x.Bytes {
		e.Gauge(descBytes, float64(n), purpose)
	}
	e.Gauge(descReserved, float64(x.Reserved))
	e.Gauge(descTranslators, float64(node.Index.Translators))
	e.Gauge(descLimbo, float64(x.Limbo))
	e.Gauge(descOldestPin, x.OldestPin.Seconds())
	e.Counter(descRevoked, x.Revoked)
	e.Gauge(descWantShed, float64(x.WantShed))
	for i, l := range x.Lanes {
		lane := strconv.Itoa(i)
		e.Gauge(descLaneQueued, float64(l.Queued), lane)
		e.Gauge(descLaneCPU, float64(l.CPU), lane)
		e.Seconds(descLaneBusy, l.Busy, lane)
		e.Counter(descLaneFrames, l.Frames, lane)
		e.Counter(descLaneStalled, l.Stalled, lane)
		e.Histogram(descLaneApply, l.Apply, lane)
	}
}

// collect reads the state of the node for /metrics.
func (r *Router) collect(e emitter) {
	r.names.Prune(r.cluster.View())
	node := r.cluster.Status()
	r.collectStatus(e, &node)
	e.backlogs(r.describeBacklogs(), node.Node)
	e.loads(r.describeMembers(), node.Node)
	e.routing(new(r.reports.Summary()), r.describeDeployments())
	for key, saturated := range r.reports.Saturation() {
		e.Gauge(descSaturated, oneIf(saturated), key.Model, key.RoutingGroup)
	}
	e.matches(r.matches.Totals())
}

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

var (
	descUtilization  = desc("kvcluster_utilization_ratio", "Use of this node's CPU, and of its busiest loop, lane and network card, over the last 10 s; 1 is full.", "resource")
	descMemoryFill   = desc("kvcluster_memory_fill_ratio", "Use of this node's memory budget or of --memory-limit, whichever is higher. Blocks are dropped above 1.")
	descMemoryNeeded = desc("kvcluster_memory_needed_bytes", "Memory that this process needs, including the garbage collector's headroom.")
	descMemoryBudget = desc("kvcluster_memory_budget_bytes", "Memory that this process may use.")
	descEventRate    = desc("kvcluster_event_bytes_per_second", "Bytes that this node read from engines, including replays, over the last 10 s.")
	descEventBalance = desc("kvcluster_event_balance_ratio", "Event bytes of the busiest member over its share; shares follow --weight. 0 if unknown or idle.")
)

func (e emitter) loads(members []api.Member, node string) {
	for _, m := range members {
		if l := m.Load; l != nil && m.Name == node {
			e.Gauge(descEventBalance, api.EventBalance(members))
			e.Gauge(descEventRate, float64(l.EventBytes))
			e.Gauge(descMemoryFill, l.MemoryFill)
			e.Gauge(descMemoryNeeded, float64(l.MemoryNeeded))
			e.Gauge(descMemoryBudget, float64(l.MemoryBudget))
			e.Gauge(descUtilization, l.Loop, "loop")
			e.Gauge(descUtilization, l.Lane, "lane")
			e.Gauge(descUtilization, l.CPU, "cpu")
			if l.CardSpeed > 0 {
				e.Gauge(descUtilization, l.Card, "card")
			}
		}
	}
}

var descBehindSeconds = desc("kvcluster_behind_seconds", "Upper bound for the age of the oldest event that this node has not applied; 0 while it keeps up.")

func (e emitter) backlogs(backlogs []api.Backlog, node string) {
	age := 0.0
	for _, b := range backlogs {
		if b.Node == node {
			age = max(age, b.Age().Seconds())
		}
	}
	e.Gauge(descBehindSeconds, age)
}

var (
	descNoQueryServer = desc("kvcluster_query_servers_missing", "1 when a Dynamo deployment's workers are alive, and all query servers that served it have stopped.")
	descFailing       = desc("kvcluster_deployment_failing", "1 when some or all requests of a Dynamo deployment fail for lack of a working indexer.", "deployment")
	descUnconfirmed   = desc("kvcluster_deployment_unconfirmed", "1 when a query server of a Dynamo deployment has served no frontend since it was announced, or is locked out.", "deployment")

	descRouters  = desc("kvcluster_routers", "Proxies, endpoint pickers and query servers that report to the cluster, or have stopped without a shutdown.", "state")
	descRanksOut = desc("kvcluster_routed_ranks_out", "Ranks that are out of service at one router or more, not counting drained ranks.")

	descSaturated = desc("kvcluster_model_saturated", "1 when most of a model's queues at the routers have a mean wait of 5 s or more, not counting low priority.", "model", "routing_group")
)

func (e emitter) routing(s *api.RoutingSummary, deployments []api.Deployment) {
	vanished := 0
	for _, x := range s.Routers {
		if x.Vanished {
			vanished++
		}
	}
	e.Gauge(descRouters, float64(len(s.Routers)-vanished), "reporting")
	e.Gauge(descRouters, float64(vanished), "vanished")
	e.Gauge(descNoQueryServer, oneIf(slices.ContainsFunc(deployments, api.Deployment.Abandoned)))
	for _, d := range deployments {
		e.Gauge(descFailing, oneIf(d.Failure != ""), d.Name)
		e.Gauge(descUnconfirmed, oneIf(d.Unconfirmed != ""), d.Name)
	}
	e.Gauge(descRanksOut, float64(s.RanksOut))
}

var (
	descQueried = desc("kvcluster_queried_blocks_total", "Blocks in the prompts that this node was asked to score.")
	descMatched = desc("kvcluster_matched_blocks_total", "Queried blocks that the best rank held, in any tier.")
)

func (e emitter) matches(t api.Matches) {
	e.Counter(descQueried, t.QueriedBlocks)
	e.Counter(descMatched, t.MatchedBlocks)
}
