package sim

import "time"

// Config describes the cluster of a schedule.
type Config struct {
	Seed       uint64
	Nodes      int
	Engines    int
	Partitions uint32
	Replicas   int
	Tree       bool // indexer/tree instead of the reference
	Slow       bool // the index has latency (slow.go)
	Lanes      int  // of the tree or a slow index; 0 = 1
	Loops      int  // event loops of each node; 0 = 1
	// Upgrade starts the cluster at the lowest protocol, and lets steps upgrade its nodes (upgrade.go).
	Upgrade bool
	// IdleEngine adds an engine that fills its cache and then publishes nothing, so that its doubts must last (doubts.go).
	// It loses a batch, unless memory is limited. No step may act on an engine.
	IdleEngine bool
	// Zones has one letter for each of the first nodes, which is its zone.
	Zones string
	// Machines does the same for their machines. If it is set, each further node has a machine of its own.
	Machines string
	// Weights has the --weight of nodes by name. The others have the default.
	Weights map[string]float64
	// StuckAfter replaces the short default of that timeout, on which the periods of a quarantine depend.
	StuckAfter time.Duration
	// SnapshotEvery is the interval between index snapshots. With 0, nodes write one only at a graceful
	// shutdown and in a "snapshot" step.
	SnapshotEvery time.Duration
	// Headroom is the memory limit, in blocks, of the index of every second process. 0 means no limit.
	Headroom uint64
	// Budgets has the memory budgets of the first nodes, as the blocks that fit. Further nodes have ample memory.
	Budgets []int
	// Steady keeps the engines' caches at one size, and forbids any node to exceed its budget (budgets.go).
	Steady bool
	// Holes lets engines evict blocks that have descendants. A failover loses some of those descendants
	// (decision 7 in docs/design), so the first reassignment ends this mode (endHoles), and no step causes one.
	Holes bool
	// Pinned keeps the leader from moving replicas for balance or away from dead members.
	Pinned bool
	// Grace replaces the short default of the time until a dead member's replicas are rebuilt. Adoptions
	// then have the timeout of production.
	Grace time.Duration
	// Stripes lets the planner stripe partitions of a few blocks, and keep those that steps widen.
	Stripes bool
	// BusyClients query every node so often that it follows tops (tops.go).
	BusyClients bool
	// Offload gives engines a connector with a host and a disk tier (offload.go).
	Offload bool
	// Hybrid gives the first engine a sliding-window group (hybrid.go).
	Hybrid bool
	// Dynamo makes the last engine a Dynamo worker (dynamo.go).
	Dynamo bool
	// Guests lets workers of further models come and go, most of which push their events (guests.go).
	Guests bool
	// NoReplay registers the engines without their replay endpoints. The checks then tolerate no clear.
	NoReplay bool
	// Relays lets nodes forward link messages. Without them a cut pair stays cut, which reaches more of the repair code.
	Relays bool
	// LateLinks opens links to a restarted or joining node seconds after gossip and Raft reach it.
	LateLinks bool
	// Bandwidth limits each node's network card, in bytes per second (bandwidth.go). 0 means no limit.
	Bandwidth int
	// NoPings makes the engines ignore pings. It excludes Bandwidth and the step "cut engines".
	NoPings bool
	// Timely enables the timeliness check. The schedule's only faults must be pauses and stalls.
	Timely bool
	// Whole forbids partial responses once the streams have started. The schedule must have no failures.
	// At a distance, a handover may be marked as slow for about a second.
	Whole bool
	// Unpressed forbids backlogs and congestion.
	Unpressed bool
	// SlowVoters excuses the elections that take place while every quorum includes a node with a slow or full card.
	SlowVoters bool
	// Log, if set, receives the log lines of the nodes and the driver.
	Log func(line string)
}
