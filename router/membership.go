package router

import (
	"time"

	"github.com/kvcluster/kvcluster/shard"
)

// MemberStatus is one member of the cluster as this node sees it.
type MemberStatus struct {
	Name    string
	Address string // for links between nodes
	HTTP    string // address of its API
	// Role is its part in the log: "leader", "voter", "follower" (has no vote), or
	// "unknown".
	Role string
	// Phase is "active" or "leaving"; "joining" for one that the log does not know yet, "refused"
	// for one that is not taken in, and "stuck" for one that gossip hears and that takes no part.
	Phase string
	// Reason says why it is refused or stuck.
	Reason string
	// Alive: gossip hears of it. Since says for how long that has been so, 0 = not known.
	Alive   bool
	Since   time.Duration
	Boot    uint64 // boot id of the process that the log knows
	Zone    string
	Weight  float64
	Version string
	// MaxProtocol is the highest protocol version that it announces; 0 = not known.
	MaxProtocol int
	// Partitions that it owns, and those of them that it may be read for: none when it is dead.
	Partitions, Ready int
	Sources           int    // that it reads
	Blocks            uint64 // that it holds; 0 if it did not report
}

// ShardsStatus says who has what.
type ShardsStatus struct {
	Partitions []PartitionStatus // by number
	Changes    []ChangeStatus    // ordered by id
}

// PartitionStatus is one partition.
type PartitionStatus struct {
	Blocks    uint64 // held, counted at one replica of each stripe
	Owners    []OwnerStatus
	Receivers []string // that are being filled
}

// OwnerStatus is one owner of a partition.
type OwnerStatus struct {
	Name  string
	Alive bool
	Ready bool // may be read for it; never one that is dead
	// Blocks that its copy holds, one for each slot and tier that has it; -1 = it did not say.
	Blocks int64
	// Except are the stripes of the partition that it does not own.
	Except shard.StripeSet
}

// ChangeStatus is a layout change under way.
type ChangeStatus struct {
	ID    uint64
	Moves []MoveStatus
	// Waiting are the nodes that have not reported that the new copies are complete.
	Waiting []string
	// Copies of ranks' partitions that this node has filled for it, of all that it has to
	// fill; what it sent for that, and how fast. Other nodes have their own.
	Done, Total int
	Bytes       uint64
	Rate        float64 // bytes a second
}

// MoveStatus is one new copy of a change.
type MoveStatus struct {
	Partition uint32
	To        string          // "" = no new copy
	Drop      string          // "" = nobody goes
	Except    shard.StripeSet // stripes that stay where they are
}

// PeerTraffic counts what goes between this node and another since this one began. Bytes
// are payloads, without what link and TCP add and without repetitions, but where it is said.
type PeerTraffic struct {
	Peer string
	Up   bool // something can be sent to it now
	// All payloads of the link but calls: frames, fills and control, and the same of the
	// other direction.
	BytesOut, BytesIn uint64
	// What went out in all, without TCP: messages of sessions with their headers,
	// acknowledgements, heartbeats and repetitions; and calls with their answers.
	WireOut, CallsOut uint64
	// Frames of streams, for copies that are open there, the blocks that stores in them
	// have, and their bytes, removals included: Bytes/Blocks is the cost of a new block.
	Frames, Blocks, Bytes uint64
	// Blocks that were named in frames, 16 bytes each saved: the session had them before.
	Known     uint64
	FillBytes uint64 // of copies that were filled
}

// DiskStatus is the disk of a node's data folder.
type DiskStatus struct {
	Free int64 // bytes that may still be written; 0 with Known unset
	// Low: so little that this node does not lead while another one can.
	Low   bool
	Known bool
	Full  bool // Raft entries cannot be stored
	// DamagedSnapshot is the path of a snapshot that was discarded at a recent start.
	DamagedSnapshot string
}

// ClusterStatus is the state of the cluster in short, for /status and /metrics. The zero
// value is that of a node that is its whole cluster.
type ClusterStatus struct {
	ID       string // of the cluster, "" = a node alone
	Leader   string // "" = none is known
	MapIndex uint64 // log index of the layout that this node works with
	// LeaseHeld: the map is proved to be current; MapAge is how old it may be.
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
	// OwnersPerQuery is the mean number of owners that this node has asked for a query.
	OwnersPerQuery float64
	// LogLag is how many log entries are known and not applied here.
	LogLag uint64
	// Unready are partitions with fewer ready owners than the cluster wants, Unowned those
	// that nobody may be read for. Who is dead is not ready.
	Unready, Unowned int
	// DegradedSlots lost events; UnreadableSlots have a copy on this node that may not be
	// read now.
	DegradedSlots, UnreadableSlots int
	Changes                        int // under way
	// Grace is how long a member is dead before its copies are made elsewhere.
	Grace time.Duration
	Disk  DiskStatus
	// Stalled names a lane or event loop of this node that makes no progress.
	Stalled string
	// Strangers are nodes of other clusters that run under this one's name, each with its
	// address and cluster.
	Strangers []string
}

// SearchStatus counts how a node's queries were answered by the cluster.
type SearchStatus struct {
	Local     uint64 // questions answered from this node's own trees
	Calls     uint64 // to other owners
	Served    uint64 // calls of others
	Hedges    uint64 // second calls because a first one was slow
	HedgesWon uint64 // whose answer came first
	Replans   uint64 // times that an owner knew a later layout
	// Failed are calls without a usable answer, ServedFailed calls of others that were not
	// answered, Partial requests that lacked something: by reason.
	Failed, ServedFailed, Partial map[string]uint64
	Unreadable                    uint64 // slots that an owner could not answer for
	Stale, Refused                uint64 // requests without proof of a current map; those refused
	LeaseFailed                   uint64 // renewals of the lease that failed
	HedgeDelay                    time.Duration
}

// SnapshotResult says what Cluster.Snapshot has written.
type SnapshotResult struct {
	Path   string
	Bytes  int64
	Slots  int
	Copies int    // of slots' partitions
	Blocks uint64 // held in them, once for every copy
	Took   time.Duration
}
