package state

import (
	"fmt"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Command is one Raft log entry. Exactly one operation is set; ID, Boots and Protocol accompany it.
type Command struct {
	// ID makes the command idempotent: 16 random bytes chosen by the proposer. A zero ID is not deduplicated.
	ID [16]byte `msgpack:"ID"`

	Bootstrap      *BootstrapConfig `msgpack:"Found,omitempty"`     // bootstraps the cluster
	Introduce      *Member          `msgpack:"Introduce,omitempty"` // adds a member, or records its new process
	Leave          *string          `msgpack:"Leave,omitempty"`     // name of a member that is to move its data away and leave
	Remove         *string          `msgpack:"Remove,omitempty"`    // name of a member to remove immediately
	Boots          []uint64         `msgpack:"Boots,omitempty"`     // Leave, Remove: boot IDs of the targeted processes; empty = any
	Register       *Registration    `msgpack:"Register,omitempty"`
	Unregister     *Unregister      `msgpack:"Unregister,omitempty"`
	Discover       *Discover        `msgpack:"Discover,omitempty"`
	Bigram         *uint32          `msgpack:"Bigram,omitempty"` // ID of a group whose engines send EAGLE pages
	Learn          *Learn           `msgpack:"Learn,omitempty"`
	NewIncarnation *NewIncarnation  `msgpack:"NewLife,omitempty"`
	CaughtUp       *CaughtUp        `msgpack:"Filled,omitempty"`
	Purged         *Purged          `msgpack:"Purged,omitempty"`
	Assign         *Assign          `msgpack:"Assign,omitempty"`
	Begin          *Begin           `msgpack:"Begin,omitempty"`
	Report         *Report          `msgpack:"Report,omitempty"`
	Abort          *uint64          `msgpack:"Abort,omitempty"` // ID of a job to abort
	Stuck          *Stuck           `msgpack:"Stuck,omitempty"`
	Excuse         *Excuse          `msgpack:"Excuse,omitempty"`
	Condition      *SetCondition    `msgpack:"Standing,omitempty"`
	Doubts         *SetDoubts       `msgpack:"Doubts,omitempty"`
	Reroute        *Reroute         `msgpack:"Reroute,omitempty"`

	Replicas    *int             `msgpack:"Replicas,omitempty"` // the new replication factor
	Drain       *Drain           `msgpack:"Drain,omitempty"`
	Handover    *AdvanceHandover `msgpack:"Handover,omitempty"`
	DrainWorker *catalog.Drain   `msgpack:"DrainWorker,omitempty"`
	Quarantine  *SetQuarantine   `msgpack:"Quarantine,omitempty"`

	// This needs Protocol15.
	RankLimit *RankLimit `msgpack:"RankLimit,omitempty"`

	// AtShutdown accompanies a Leave that applies only to the current process. It is ignored before Protocol11.
	AtShutdown bool `msgpack:"AtShutdown,omitempty"`

	// RaiseProtocol raises the cluster's protocol version. Boots lists every member's process.
	RaiseProtocol *int `msgpack:"RaiseProtocol,omitempty"`
	// Protocol is the highest version that the node of a Bootstrap or Introduce supports; 0 = unknown.
	Protocol int `msgpack:"Protocol,omitempty"`

	// Batch holds commands that are applied in order as one entry. Their consequences for jobs are computed
	// once, and a view reflects all of them or none. Each has its own ID and result; the batch needs no ID.
	// Only commands for which Joins is true may be batched.
	Batch []Command `msgpack:"Batch,omitempty"`
}

// Joins reports whether a command may be part of a batch. A command that creates something identified only
// by its Raft index, such as a source or a job, may not.
func (c *Command) Joins() bool {
	return c.Unregister != nil || c.NewIncarnation != nil || c.CaughtUp != nil || c.Purged != nil || c.Assign != nil ||
		c.Condition != nil || c.Doubts != nil || c.Reroute != nil || c.Handover != nil
}

// Excuse stops a job from waiting for a dead node. Such a node still has sources if their engines connect to
// it, because those sources cannot fail over.
type Excuse struct {
	Job  uint64 `msgpack:"Job"`
	Node string `msgpack:"Node"`
}

// Stuck records that a member does not participate in the cluster although gossip reports it alive.
// Why is the reason; "" clears the mark. The command applies only to the process with boot ID Boot.
type Stuck struct {
	Member string `msgpack:"Member"`
	Boot   uint64 `msgpack:"Boot"`
	Why    string `msgpack:"Why"`
}

// Registration adds a rank of a worker. Node, if set, is the source's first ingest node; otherwise the leader
// chooses one. If the ingest node binds the endpoint (catalog.Binds), Node must be the node that the engines
// connect to. Such a source stays on that node, even a dead one, until the node is removed.
type Registration struct {
	catalog.Registration
	Node string `msgpack:"Node"`
	// EvenStripes puts a new source into the emptiest stripe. Entries from before striping
	// lack it, and their sources get shard.HashStripe.
	EvenStripes bool `msgpack:"EvenStripes,omitempty"`
	// Replaces is the incarnation of a registered rank that this one replaces (catalog.Replace). It needs Protocol15.
	Replaces uint64 `msgpack:"Replaces,omitempty"`
}

// Unregister removes a worker or a rank.
type Unregister struct{ catalog.Unregistration }

// Discover adds a rank seen in a source.
type Discover struct {
	Source uint64 `msgpack:"Source"`
	Rank   uint32 `msgpack:"Rank"`
}

// Learn records traits that an ingest node has seen in the events of a group.
type Learn struct {
	Group  uint32         `msgpack:"Group"`
	Traits catalog.Traits `msgpack:"Traits"`
}

// NewIncarnation begins a new incarnation of a rank in a fresh slot. It does nothing if the source has a different
// assignment epoch, because a partitioned ingest node may have proposed it long ago.
type NewIncarnation struct {
	Worker          string `msgpack:"Instance"`
	Rank            uint32 `msgpack:"Rank"`
	Incarnation     uint64 `msgpack:"Life"`   // the incarnation that ends
	AssignmentEpoch uint64 `msgpack:"Tenure"` // the proposer's assignment epoch; 0 = not checked
}

// CaughtUp ends a rank's catch-up after a failover: its slot has everything that the engine can replay.
type CaughtUp struct {
	Worker          string `msgpack:"Instance"`
	Rank            uint32 `msgpack:"Rank"`
	Incarnation     uint64 `msgpack:"Life"`   // the incarnation that has caught up
	AssignmentEpoch uint64 `msgpack:"Tenure"` // the proposer's assignment epoch; 0 = not checked
}

// Purged reports that a member has dropped all data of a retired slot and accepts no more for it.
// Boot is the boot ID of the process that purged it; 0 = any.
type Purged struct {
	Member string          `msgpack:"Member"`
	Boot   uint64          `msgpack:"Boot,omitempty"`
	Slot   catalog.Retired `msgpack:"Slot"`
}

// Assign assigns a source to an ingest node.
type Assign struct {
	Source uint64 `msgpack:"Source"`
	Node   string `msgpack:"Node"`
	// Over applies when Node already ingests the source. If Over is the current assignment epoch, the source
	// gets a new epoch on the same node. Otherwise, and for 0, the command changes nothing.
	Over uint64 `msgpack:"Over"`
	// Lost, if set, is the incarnation whose data was lost. The command does nothing if that incarnation has
	// already ended.
	Lost catalog.Retired `msgpack:"Lost"`
}

// Begin starts a Job that changes the shard map.
type Begin struct {
	Moves []Move `msgpack:"Moves"`
}

// Report records that an ingest node has resynced its slots to the targets of a job (rule M3).
type Report struct {
	Job     uint64            `msgpack:"Job"`
	Node    string            `msgpack:"Node"`
	Version uint64            `msgpack:"Version"` // the View.Versions entry of Node that the report covers
	Boots   map[string]uint64 `msgpack:"Boots"`   // boot IDs of the resynced targets, by name
}

// Encode returns the command as it is stored in the Raft log.
func (c Command) Encode() ([]byte, error) {
	b, err := msgpack.Marshal(&c)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return b, nil
}

// DecodeCommand parses the output of Encode.
func DecodeCommand(b []byte) (Command, error) {
	var c Command
	if err := Unmarshal(b, &c); err != nil {
		return Command{}, fmt.Errorf("decode command: %w", err)
	}
	return c, nil
}
