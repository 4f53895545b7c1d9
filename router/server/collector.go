package server

import (
	"strconv"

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
	e.Counter(descLostLog, r.access.lost())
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
