package server

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// NodeStatus is a snapshot of a node for /status and /metrics.
type NodeStatus struct {
	Node       string // name of the node, "" when it has none
	Version    string
	MinWorkers int // workers that the node waits for before it is ready, 0 = none
	Index      indexer.Stats
	// Translators is the memory in bytes that is reserved for the engine hashes of the streams that this node
	// ingests. It is not included in Index.
	Translators uint64
	// Resident is the memory of the whole process in bytes, and MemoryLimit its cgroup's limit.
	// Each is 0 if unknown.
	Resident, MemoryLimit uint64
	// CPUs is the configured GOMAXPROCS, which the node may lower for a time. 0 = the current one.
	CPUs int

	Events EventCounts
	Lag    indexer.Histogram // from a batch's engine timestamp until it is applied
	// CannotLose names a node whose failure the cluster would not tolerate, and gives the reason, such as that
	// it is the only voter. It is "" if any single node may fail.
	CannotLose string
	Cluster    ClusterStatus
	Search     SearchStatus
	// Peers is the traffic on the link to each other node, sorted by name. It is empty on a standalone node.
	Peers []PeerTraffic
	// Placement is where the threads run.
	Placement api.Placement
	// RefusedWorkers names the workers that the node could not register at its start, and the cause.
	RefusedWorkers string
}

// EventCounts counts engine events since the node started.
type EventCounts struct {
	// Applied counts events by type and result.
	Applied map[EventResult]uint64
	// DuplicateStores counts stores that changed nothing.
	DuplicateStores uint64
	// UnknownRemoves counts removed hashes that were not held, in the device tier and
	// in the tiers below it.
	UnknownRemoves, UnknownLowerRemoves uint64
	// CapacityExhausted counts stores that found no slot.
	CapacityExhausted uint64
}

// EventResult holds the metric labels of an event's type and result.
type EventResult struct {
	Type   string // "stored", "removed", "cleared"
	Status string // "ok", "parent_block_not_found", "block_not_found", "invalid_block", ...
}
