package server

import (
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard"
)

// MemberStatus is one member of the cluster as this node sees it.
type MemberStatus struct {
	Name    string
	Address string // for links between nodes
	HTTP    string // address of its API
	// Role is its Raft role: "leader", "voter", "follower" (a non-voter) or "unknown".
	Role string
	// Phase is "active", "leaving", "joining" (not yet in the Raft log), "refused" (not admitted), "stuck"
	// (visible in gossip but not participating), "quarantined", or "returning" from a quarantine.
	Phase string
	// Reason explains the last four phases.
	Reason string
	// Quarantine is zero unless the leader limits its work.
	Quarantine api.Quarantine
	// BelowShare is zero unless it has less than its share of the work.
	BelowShare api.BelowShare
	// Alive is its liveness according to gossip. Since is how long it has been in that state; 0 = unknown.
	Alive   bool
	Since   time.Duration
	Boot    uint64 // boot ID of the process that the Raft log lists
	Zone    string
	Machine string // "" = unknown
	Weight  float64
	Version string
	// MaxProtocol is the highest protocol version that it announces; 0 = not known.
	MaxProtocol int
	// MaxRanks is the most ranks for which it has memory; 0 = not known.
	MaxRanks int
	// Partitions counts the partitions that it owns, and Ready those that it can serve. A dead member has Ready 0.
	Partitions, Ready int
	Sources           int    // streams that it ingests
	Blocks            uint64 // that it holds; 0 if it did not report
}

// ShardsStatus describes the shard map and its changes in progress.
type ShardsStatus struct {
	Partitions []PartitionStatus // by number
	Changes    []ChangeStatus    // ordered by id
}

// PartitionStatus is one partition.
type PartitionStatus struct {
	Blocks    uint64 // held, counted at one replica of each stripe
	Owners    []OwnerStatus
	Receivers []string // new owners that are being resynced
}

// OwnerStatus is one owner of a partition.
type OwnerStatus struct {
	Name  string
	Alive bool
	Ready bool // it can serve reads of the partition; false if it is dead
	// Blocks counts the blocks in its replicas, once per slot and tier; -1 = not reported.
	Blocks int64
	// Except are the stripes of the partition that it does not own.
	Except shard.StripeSet
}

// ChangeStatus is a shard map change in progress.
type ChangeStatus struct {
	ID    uint64
	Moves []MoveStatus
	// Waiting lists the nodes that have not yet reported their resyncs for this change as complete.
	Waiting []string
	// Done and Total count the replicas that this node has resynced and must resync for the change. Bytes and
	// Rate describe the data that it sent for them. The resyncs of other nodes are not included.
	Done, Total int
	Bytes       uint64
	Rate        float64 // bytes per second
}

// MoveStatus is one move of a shard map change.
type MoveStatus struct {
	Partition uint32
	To        string          // the new owner; "" = none is added
	Drop      string          // the owner that is removed; "" = none
	Except    shard.StripeSet // stripes that stay where they are
}

// PeerTraffic counts the traffic between this node and a peer since this node started. Unless noted, bytes are
// payload bytes, without link and TCP overhead and without resends.
type PeerTraffic struct {
	Peer string
	Up   bool // frames can currently be sent to the peer
	// BytesOut and BytesIn count frames, resyncs and control messages, but not RPCs.
	BytesOut, BytesIn uint64
	// WireOut counts all session bytes sent, including headers, acknowledgements, heartbeats and resends.
	// CallsOut counts the bytes sent for RPC requests and responses. Neither includes TCP overhead.
	WireOut, CallsOut uint64
	// Frames counts the frames sent to the peer's in-sync replicas, Blocks the blocks that they store, and Bytes
	// their size, including removals. Bytes/Blocks is the cost of a new block.
	Frames, Blocks, Bytes uint64
	// Known counts the blocks sent as references because the session had carried them before. Each saves 16 bytes.
	Known       uint64
	ResyncBytes uint64 // bytes sent for resyncs
}

// DiskStatus describes the file system of a node's data directory.
type DiskStatus struct {
	Stalled bool  // a write of the Raft log makes no progress
	Free    int64 // available bytes; 0 unless Known
	// Low is set if space is so short that this node avoids leadership while another node can lead.
	Low   bool
	Known bool
	Full  bool // Raft entries cannot be stored
	// DamagedSnapshot is the path of a snapshot that was discarded at a recent start.
	DamagedSnapshot string
	// SnapshotError is why the latest index snapshot could not be written.
	SnapshotError string
}

// ClusterStatus summarizes the state of the cluster for /status and /metrics. A standalone node has the zero
// value.
type ClusterStatus struct {
	ID       string // of the cluster; "" on a standalone node
	Leader   string // "" = none is known
	MapIndex uint64 // Raft index of this node's shard map
	// LeaseHeld is set while a lease confirms the shard map. MapAge is an upper bound on the map's age.
	LeaseHeld bool
	MapAge    time.Duration
	Members   int
	Alive     int
	Replicas  int
	Protocol  int // the cluster's node protocol version
	// Balance is the held blocks of the fullest member over its share, which follows
	// its weight: 1 = even, 0 = not known.
	Balance float64
	// Striped counts the partitions whose stripes have different owners.
	Striped int
	// OwnersPerQuery is the mean number of owners that this node has read from per query.
	OwnersPerQuery float64
	// LogLag counts the Raft entries that this node has stored and not yet applied.
	LogLag uint64
	// Unready counts the partitions with fewer ready owners than required, and Unowned those with none. A dead
	// owner is not ready.
	Unready, Unowned int
	// DegradedSlots counts the slots that lost events, and UnreadableSlots those with an out-of-sync replica on
	// this node.
	DegradedSlots, UnreadableSlots int
	Changes                        int // shard map changes in progress
	// Grace is how long a member may be dead before its replicas are rebuilt on other nodes.
	Grace time.Duration
	Disk  DiskStatus
	// Stalled names a lane or event loop of this node that makes no progress.
	Stalled string
	// ForeignNodes lists the foreign nodes, which belong to another cluster with this cluster's name. Each entry
	// includes the node's address and cluster.
	ForeignNodes []string
	Zones        []api.Zone
	Machines     []api.Machine
	Shortfalls   []api.Shortfall
}

// SearchStatus counts a node's index reads and their outcomes.
type SearchStatus struct {
	Local     uint64 // reads served from this node's own trees
	Calls     uint64 // read RPCs sent to other owners
	Served    uint64 // read RPCs served for other nodes
	Hedges    uint64 // second RPCs sent because the first was slow
	HedgesWon uint64 // hedged RPCs that responded first
	Replans   uint64 // reads planned again because an owner had a newer shard map
	// These are keyed by reason. Failed counts sent RPCs without a usable response, ServedFailed the RPCs from
	// other nodes that this node rejected, and Partial the requests with a partial response.
	Failed, ServedFailed, Partial map[string]uint64
	Unreadable                    uint64 // slots that an owner reported as out of sync
	Stale, Refused                uint64 // requests with an unconfirmed shard map, and those of them that were refused
	LeaseFailed                   uint64 // renewals of the lease that failed
	HedgeDelay                    time.Duration
}

// SnapshotResult describes the snapshot that Cluster.Snapshot wrote.
type SnapshotResult struct {
	Path     string
	Bytes    int64
	Slots    int
	Replicas int    // replicas, one per slot and partition
	Blocks   uint64 // held blocks, summed over the replicas
	Took     time.Duration
}
