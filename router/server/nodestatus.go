package server

import (
	"time"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
)

// NodeStatus is a snapshot of a node for /status and /metrics.
type NodeStatus struct {
	// The node sets Node, Version, CannotLose, RefusedWorkers, WorkerGate.Min, Index.Translators, Process and Cluster,
	// without rounding. The Router supplies the rest.
	api.Status
	// Stats, Events and Lag have more than the JSON shows.
	Stats  indexer.Stats
	Events EventCounts
	Lag    indexer.Histogram // from a batch's engine timestamp until it is applied
	MapAge time.Duration     // Cluster.MapAgeMs, unrounded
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
