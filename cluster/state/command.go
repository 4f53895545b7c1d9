package state

import (
	"errors"
	"fmt"
	"slices"
	"strings"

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

	// These need Protocol8.
	Replicas *int             `msgpack:"Replicas,omitempty"` // the new replication factor
	Drain    *Drain           `msgpack:"Drain,omitempty"`
	Handover *AdvanceHandover `msgpack:"Handover,omitempty"`

	// This needs Protocol9.
	DrainWorker *catalog.Drain `msgpack:"DrainWorker,omitempty"`

	// This needs Protocol10.
	Quarantine *SetQuarantine `msgpack:"Quarantine,omitempty"`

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

// Result is the outcome of a command, equal on every node.
type Result struct {
	Index   uint64            `msgpack:"Index"` // Raft index at which the command was first applied
	Code    Code              `msgpack:"Code"`
	Text    string            `msgpack:"Text"`            // error message for the operator if Code is not OK
	Retired []catalog.Retired `msgpack:"Retired"`         // slots that this command ended
	Job     uint64            `msgpack:"Job"`             // for Begin: the ID of the new job
	Parts   []Result          `msgpack:"Parts,omitempty"` // for a batch: the result of each command, in order
}

// Code is the kind of outcome.
type Code uint8

// The codes; each stands for a sentinel error.
const (
	OK Code = iota
	Refused
	Unknown
	Conflict
	NotFound
	Invalid
	Exhausted
)

var sentinels = [...]error{
	OK: nil, Refused: ErrRefused, Unknown: ErrUnknown, Conflict: catalog.ErrConflict,
	NotFound: catalog.ErrNotFound, Invalid: catalog.ErrInvalid, Exhausted: catalog.ErrExhausted,
}

// Err returns the outcome as an error that wraps its sentinel, or nil.
func (r Result) Err() error {
	if r.Code == OK {
		return nil
	}
	return &resultError{r}
}

type resultError struct{ r Result }

func (e *resultError) Error() string { return e.r.Text }
func (e *resultError) Unwrap() error { return sentinels[e.r.Code] }

func codeOf(err error) Code {
	for c := OK + 1; int(c) < len(sentinels); c++ {
		if errors.Is(err, sentinels[c]) {
			return c
		}
	}
	return Refused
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

// Apply applies the entry at a log index and returns its outcome. A refused command
// changes nothing but the index.
func (s *State) Apply(index uint64, c Command) Result {
	s.index, s.view = index, nil
	var r Result
	if len(c.Batch) == 0 {
		r = s.applyOnce(c)
	} else {
		r.Index, r.Parts = index, make([]Result, len(c.Batch))
		for i, part := range c.Batch {
			if part.Joins() {
				r.Parts[i] = s.applyOnce(part)
			} else {
				r.Parts[i] = s.failed(fmt.Errorf("%w: not in a batch", ErrRefused))
			}
		}
	}
	if s.sourcesMoved {
		s.sourcesMoved = false
		s.dropStaleAssignments()
	}
	return r
}

// applyOnce applies one command if its ID is new.
func (s *State) applyOnce(c Command) Result {
	if r, again := s.results.find(c.ID); again {
		return r
	}
	r := Result{Index: s.index}
	if err := s.apply(c, &r); err != nil {
		r = s.failed(err)
	}
	s.results.add(c.ID, r)
	return r
}

// maxText bounds Result.Text, in bytes. The text may quote client input, and thousands of results are cached.
const maxText = 1 << 10

func (s *State) failed(err error) Result {
	text := err.Error()
	return Result{Index: s.index, Code: codeOf(err), Text: strings.ToValidUTF8(text[:min(len(text), maxText)], "")}
}

func (s *State) apply(c Command, r *Result) error {
	if c.Bootstrap != nil {
		return s.bootstrap(*c.Bootstrap, c.Protocol)
	}
	if err := s.checkBootstrapped(); err != nil {
		return err
	}
	switch {
	case c.Introduce != nil:
		if err := s.checkProtocol(c.Introduce.Name, c.Protocol); err != nil {
			return err
		}
		return s.introduce(*c.Introduce)
	case c.RaiseProtocol != nil:
		return s.raiseProtocol(*c.RaiseProtocol, c.Boots)
	case c.Leave != nil:
		return s.leave(*c.Leave, c.Boots, c.AtShutdown && s.supports(Protocol11))
	case c.Remove != nil:
		return s.remove(*c.Remove, c.Boots)
	case c.Register != nil:
		return s.register(*c.Register)
	case c.Unregister != nil:
		sources := s.catalog.SourcesOf(c.Unregister.Worker)
		retired, err := s.catalog.Unregister(s.index, c.Unregister.Unregistration)
		if err != nil {
			return err
		}
		r.Retired = retired
		s.ranksEnded(retired, sources)
		return nil
	case c.Learn != nil:
		return s.catalog.Learn(s.index, c.Learn.Group, c.Learn.Traits)
	case c.Bigram != nil:
		return s.catalog.Bigram(s.index, *c.Bigram)
	case c.Discover != nil:
		return s.discover(*c.Discover)
	case c.RankLimit != nil && s.supports(Protocol15):
		return s.setRankLimit(*c.RankLimit)
	case c.NewIncarnation != nil:
		if !s.isCurrentEpoch(c.NewIncarnation.AssignmentEpoch, c.NewIncarnation.Worker, c.NewIncarnation.Rank) {
			return nil
		}
		old, err := s.catalog.NewIncarnation(s.index, c.NewIncarnation.Worker, c.NewIncarnation.Rank, c.NewIncarnation.Incarnation)
		if err != nil {
			return err
		}
		if old != (catalog.Retired{}) {
			r.Retired = []catalog.Retired{old}
			s.retire(old)
			s.catalog.ExpectReplay(s.index, c.NewIncarnation.Worker, c.NewIncarnation.Rank)
		}
		return nil
	case c.CaughtUp != nil:
		if !s.isCurrentEpoch(c.CaughtUp.AssignmentEpoch, c.CaughtUp.Worker, c.CaughtUp.Rank) {
			return nil
		}
		return s.catalog.CaughtUp(s.index, c.CaughtUp.Worker, c.CaughtUp.Rank, c.CaughtUp.Incarnation)
	case c.Condition != nil:
		return s.setCondition(*c.Condition)
	case c.Doubts != nil && s.supports(Protocol15):
		return s.setDoubts(*c.Doubts)
	case c.Reroute != nil:
		return s.reroute(*c.Reroute)
	case c.Replicas != nil:
		return s.setReplicas(*c.Replicas)
	case c.Drain != nil:
		return s.drain(*c.Drain)
	case c.DrainWorker != nil && s.supports(Protocol9): // otherwise it is refused, as older members do
		return s.catalog.Drain(s.index, *c.DrainWorker)
	case c.Handover != nil:
		return s.advanceHandover(*c.Handover)
	case c.Purged != nil:
		s.purged(*c.Purged)
		return nil
	case c.Assign != nil:
		return s.assignSource(*c.Assign)
	case c.Begin != nil:
		j, err := s.begin(c.Begin.Moves)
		if err != nil {
			return err
		}
		r.Job = j.ID
		return nil
	case c.Report != nil:
		return s.report(c.Report.Job, c.Report.Node, c.Report.Version, c.Report.Boots)
	case c.Abort != nil:
		return s.abort(*c.Abort)
	case c.Excuse != nil:
		return s.excuse(c.Excuse.Job, c.Excuse.Node)
	case c.Quarantine != nil && s.supports(Protocol10):
		return s.setQuarantine(*c.Quarantine)
	case c.Stuck != nil:
		return s.setStuck(*c.Stuck)
	}
	return fmt.Errorf("%w: an empty command (from a newer version?)", ErrRefused)
}

func (s *State) register(c Registration) error {
	c.NoFullReports = c.NoFullReports && s.supports(Protocol9) // older members ignore it
	if !s.supports(Protocol14) {
		c.Registration = c.WithoutPoolFields()
	}
	if !s.supports(Protocol15) {
		c.Registration = c.WithoutProtocol15()
	} else if c.Replaces != 0 {
		return s.replace(c)
	} else if amended, err := s.catalog.Amend(s.index, c.Registration); amended || err != nil {
		return err
	}
	if err := s.admitRank(c.Worker, c.Rank); err != nil {
		return err
	}
	if err := s.catalog.Register(s.index, c.Registration); err != nil {
		return err
	}
	return s.rankAdded(c)
}

// replace adds no rank, so no limit of ranks applies.
func (s *State) replace(c Registration) error {
	sources := s.catalog.SourcesOf(c.Worker)
	retired, err := s.catalog.Replace(s.index, c.Registration, c.Replaces)
	if err != nil {
		return err
	}
	s.ranksEnded(retired, sources)
	return s.rankAdded(c)
}

// ranksEnded has the members purge the retired slots, and drops those of the worker's former sources that are gone.
func (s *State) ranksEnded(retired []catalog.Retired, formerSources []uint64) {
	s.retire(retired...)
	s.removedSources = append(s.removedSources, slices.DeleteFunc(formerSources, s.catalog.HasSource)...)
	s.sourcesMoved = true
}

// rankAdded gives a new rank its condition and its source an ingest node.
func (s *State) rankAdded(c Registration) error {
	s.catalog.ExpectReplay(s.index, c.Worker, c.Rank)
	if c.Node == "" && s.supports(Protocol9) { // joining even without replay: it has no replica until it is assigned
		_ = s.catalog.SetCondition(s.index, c.Worker, c.Rank, s.index, catalog.Replaying) // the rank exists
	}
	source := s.catalog.SourceOf(c.Worker, c.Rank)
	if source == s.index {
		s.addSource(source, c.EvenStripes)
	}
	if a, ok := s.assignments.get(source); ok {
		s.version[a.Node] = s.index
		s.reopenReports(a.Node)
	} else if s.members[c.Node] != nil {
		return s.assignSource(Assign{Source: source, Node: c.Node})
	}
	return nil
}

func (s *State) discover(c Discover) error {
	if worker, ok := s.catalog.WorkerOf(c.Source); ok {
		if err := s.admitRank(worker, c.Rank); err != nil {
			return err
		}
	}
	return s.catalog.Discover(s.index, c.Source, c.Rank)
}

// maxResults bounds the result cache. A command that is retried after this many others is applied again.
// Proposers stop retrying long before that.
const maxResults = 4096

// resultCache holds the results of recent commands for deduplication. It is part of the snapshot.
type resultCache struct {
	Order []([16]byte)        `msgpack:"Order"` // command IDs, oldest first
	ByID  map[[16]byte]Result `msgpack:"ByID"`
}

func (d *resultCache) find(id [16]byte) (Result, bool) {
	if id == ([16]byte{}) {
		return Result{}, false
	}
	r, ok := d.ByID[id]
	return r, ok
}

func (d *resultCache) add(id [16]byte, r Result) {
	if id == ([16]byte{}) {
		return
	}
	if d.ByID == nil {
		d.ByID = map[[16]byte]Result{}
	}
	d.ByID[id] = r
	d.Order = append(d.Order, id)
	if len(d.Order) > maxResults {
		delete(d.ByID, d.Order[0])
		d.Order = d.Order[1:]
	}
}
