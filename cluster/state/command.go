package state

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Command is one log entry. Exactly one of its parts is set (Boots belongs to Leave and Remove).
type Command struct {
	// ID makes the command idempotent: 16 random bytes chosen by its author.
	ID [16]byte

	Found      *Founding     `msgpack:",omitempty"`
	Introduce  *Member       `msgpack:",omitempty"`
	Leave      *string       `msgpack:",omitempty"`
	Remove     *string       `msgpack:",omitempty"`
	Boots      []uint64      `msgpack:",omitempty"` // Leave, Remove: the processes that are meant; none = whichever
	Register   *Registration `msgpack:",omitempty"`
	Unregister *Unregister   `msgpack:",omitempty"`
	Discover   *Discover     `msgpack:",omitempty"`
	Bigram     *uint32       `msgpack:",omitempty"` // a group whose engines send EAGLE pages
	Learn      *Learn        `msgpack:",omitempty"`
	NewLife    *NewLife      `msgpack:",omitempty"`
	Filled     *Filled       `msgpack:",omitempty"`
	Purged     *Purged       `msgpack:",omitempty"`
	Assign     *Assign       `msgpack:",omitempty"`
	Begin      *Begin        `msgpack:",omitempty"`
	Report     *Report       `msgpack:",omitempty"`
	Abort      *uint64       `msgpack:",omitempty"`
	Stuck      *Stuck        `msgpack:",omitempty"`
	Excuse     *Excuse       `msgpack:",omitempty"`
	Standing   *SetStanding  `msgpack:",omitempty"`
	Reroute    *Reroute      `msgpack:",omitempty"`

	// These need Protocol8.
	Replicas *int             `msgpack:",omitempty"` // the new replication factor
	Drain    *Drain           `msgpack:",omitempty"`
	Handover *AdvanceHandover `msgpack:",omitempty"`

	// This needs Protocol9.
	DrainWorker *catalog.Drain `msgpack:",omitempty"`

	// RaiseProtocol raises the cluster's protocol version. Boots lists every member's process.
	RaiseProtocol *int `msgpack:",omitempty"`
	// Protocol is the highest version that the node of a Found or Introduce supports; 0 = unknown.
	Protocol int `msgpack:",omitempty"`

	// Batch are commands that are applied one after the other as one entry: what follows from
	// all of them is worked out once, and views have all or none. Each has its own outcome and
	// its own ID; the batch needs none. What names something by the log index, and by that
	// alone, has to come by itself: see Joins.
	Batch []Command `msgpack:",omitempty"`
}

// Joins reports whether a command may be part of a batch.
func (c *Command) Joins() bool {
	return c.Unregister != nil || c.NewLife != nil || c.Filled != nil || c.Purged != nil || c.Assign != nil ||
		c.Standing != nil || c.Reroute != nil || c.Handover != nil
}

// Excuse ends the waiting of a change for a node that is dead and still has sources,
// because their engines connect to it.
type Excuse struct {
	Job  uint64
	Node string
}

// Stuck says that a member takes no part although gossip hears it, and why. Why "" = it takes
// part again. It is about the process Boot.
type Stuck struct {
	Member string
	Boot   uint64
	Why    string
}

// Registration adds a rank of a worker; Node, if set, is where the source goes first.
// Without it the leader chooses. A source whose endpoint binds at its reader
// (catalog.Binds) must be given the node that its engines connect to; it stays there,
// also when that node is dead, until the node is removed.
type Registration struct {
	catalog.Registration
	Node string
	// EvenStripes puts a new source into the emptiest stripe. Entries from before striping
	// lack it, and their sources get shard.HashStripe.
	EvenStripes bool `msgpack:",omitempty"`
}

// Unregister removes a worker or a rank.
type Unregister struct{ catalog.Unregistration }

// Discover adds a rank seen in a source.
type Discover struct {
	Source uint64
	Rank   uint32
}

// NewLife restarts a rank in a fresh slot. It does nothing when the source has another reader
// by now: one that was cut off may have decided it long ago.
type NewLife struct {
	Instance string
	Rank     uint32
	Life     uint64 // the life that ends
	Tenure   uint64 // of the reader; 0 = whoever it is
}

// Filled says that a slot whose source was taken over has all now that its engine can be
// asked for.
type Filled struct {
	Instance string
	Rank     uint32
	Life     uint64
	Tenure   uint64 // as of NewLife
}

// Purged says that a member holds nothing of a retired slot any more, and takes nothing of
// it: its process Boot. 0 = whichever.
type Purged struct {
	Member string
	Boot   uint64 `msgpack:",omitempty"`
	Slot   catalog.Retired
}

// Assign gives a source to an ingest node.
type Assign struct {
	Source uint64
	Node   string
	// Over is the tenure that is to end, when the node that reads the source is to begin
	// it again. 0 = giving a source to the node that has it changes nothing.
	Over uint64
	// Lost, if set, is the life for whose sake it is to begin again: when another one has
	// begun already, nothing changes.
	Lost catalog.Retired
}

// Begin starts a layout change.
type Begin struct{ Moves []Move }

// Report says that an ingest node has filled the targets of a change.
type Report struct {
	Job     uint64
	Node    string
	Version uint64
	Boots   map[string]uint64
}

// Result is the outcome of a command, equal on every node.
type Result struct {
	Index   uint64
	Code    Code
	Text    string            // what an operator reads, when Code is not OK
	Retired []catalog.Retired // slots that this command ended
	Job     uint64            // begin: its id
	Parts   []Result          `msgpack:",omitempty"` // of a batch, in its order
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

// Encode returns the log form of a command.
func (c Command) Encode() ([]byte, error) {
	b, err := msgpack.Marshal(&c)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	return b, nil
}

// DecodeCommand reads the log form.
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
	if s.moved {
		s.moved = false
		s.dropStaleAssignments()
	}
	return r
}

// applyOnce applies one command if its ID is new.
func (s *State) applyOnce(c Command) Result {
	if r, again := s.done.find(c.ID); again {
		return r
	}
	r := Result{Index: s.index}
	if err := s.apply(c, &r); err != nil {
		r = s.failed(err)
	}
	s.done.add(c.ID, r)
	return r
}

// maxText bounds the text of an outcome: it may repeat what a client sent, and thousands of
// outcomes are remembered.
const maxText = 1 << 10

func (s *State) failed(err error) Result {
	text := err.Error()
	return Result{Index: s.index, Code: codeOf(err), Text: strings.ToValidUTF8(text[:min(len(text), maxText)], "")}
}

func (s *State) apply(c Command, r *Result) error {
	if c.Found != nil {
		return s.found(*c.Found, c.Protocol)
	}
	if err := s.founded(); err != nil {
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
		return s.leave(*c.Leave, c.Boots)
	case c.Remove != nil:
		return s.remove(*c.Remove, c.Boots)
	case c.Register != nil:
		return s.register(*c.Register)
	case c.Unregister != nil:
		sources := s.catalog.SourcesOf(c.Unregister.Instance)
		retired, err := s.catalog.Unregister(s.index, c.Unregister.Unregistration)
		if err != nil {
			return err
		}
		r.Retired = retired
		s.retire(retired...)
		s.ended = append(s.ended, slices.DeleteFunc(sources, s.catalog.HasSource)...)
		s.moved = true
		return nil
	case c.Learn != nil:
		return s.catalog.Learn(s.index, c.Learn.Group, c.Learn.Traits)
	case c.Bigram != nil:
		return s.catalog.Bigram(s.index, *c.Bigram)
	case c.Discover != nil:
		return s.catalog.Discover(s.index, c.Discover.Source, c.Discover.Rank)
	case c.NewLife != nil:
		if !s.reads(c.NewLife.Tenure, c.NewLife.Instance, c.NewLife.Rank) {
			return nil
		}
		old, err := s.catalog.NewLife(s.index, c.NewLife.Instance, c.NewLife.Rank, c.NewLife.Life)
		if err != nil {
			return err
		}
		if old != (catalog.Retired{}) {
			r.Retired = []catalog.Retired{old}
			s.retire(old)
			s.catalog.ExpectReplay(s.index, c.NewLife.Instance, c.NewLife.Rank)
		}
		return nil
	case c.Filled != nil:
		if !s.reads(c.Filled.Tenure, c.Filled.Instance, c.Filled.Rank) {
			return nil
		}
		return s.catalog.Filled(s.index, c.Filled.Instance, c.Filled.Rank, c.Filled.Life)
	case c.Standing != nil:
		return s.setStanding(*c.Standing)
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
	case c.Stuck != nil:
		return s.stuck(*c.Stuck)
	}
	return fmt.Errorf("%w: an empty command (from a newer version?)", ErrRefused)
}

func (s *State) register(c Registration) error {
	c.NoFullReports = c.NoFullReports && s.supports(Protocol9) // older members ignore it
	if err := s.catalog.Register(s.index, c.Registration); err != nil {
		return err
	}
	s.catalog.ExpectReplay(s.index, c.Instance, c.Rank)
	if c.Node == "" && s.supports(Protocol9) { // joining even without replay: it has no replica until it is assigned
		_ = s.catalog.SetStanding(s.index, c.Instance, c.Rank, s.index, catalog.Replaying) // the rank exists
	}
	source := s.catalog.SourceOf(c.Instance, c.Rank)
	if source == s.index {
		s.addSource(source, c.EvenStripes)
	}
	if a, ok := s.assignments[source]; ok {
		s.version[a.Node] = s.index
		s.reopenReports(a.Node)
	} else if s.members[c.Node] != nil {
		return s.assignSource(Assign{Source: source, Node: c.Node})
	}
	return nil
}

// keepResults bounds the memory of outcomes: a command that comes again after so many
// others is taken for a new one. Authors give up on a command long before.
const keepResults = 4096

type results struct {
	Order []([16]byte)
	ByID  map[[16]byte]Result
}

func (d *results) find(id [16]byte) (Result, bool) {
	if id == ([16]byte{}) {
		return Result{}, false
	}
	r, ok := d.ByID[id]
	return r, ok
}

func (d *results) add(id [16]byte, r Result) {
	if id == ([16]byte{}) {
		return
	}
	if d.ByID == nil {
		d.ByID = map[[16]byte]Result{}
	}
	d.ByID[id] = r
	d.Order = append(d.Order, id)
	if len(d.Order) > keepResults {
		delete(d.ByID, d.Order[0])
		d.Order = d.Order[1:]
	}
}
