package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Errors in results. They are part of the replicated outcome, so they travel as codes.
var (
	// ErrRefused: the command contradicts the state.
	ErrRefused = errors.New("refused")
	// ErrUnknown: the command names something that is not there.
	ErrUnknown = errors.New("unknown")
)

// State is the whole replicated state. It belongs to the goroutine that applies the
// log; View gives everybody else an immutable picture.
type State struct {
	index   uint64
	cluster Founding
	members map[string]*Member
	catalog *catalog.Catalog
	owners  [][]Owner // by partition, ordered by name
	// assignments are by source. Views share the map: see setAssignment.
	assignments   map[uint64]Assignment
	handovers     map[uint64]bool // the sources that have one
	stripes       stripeTable
	stripeSources [shard.Stripes]int
	// begun are the sources that somebody has read, or could have.
	begun map[uint64]bool
	// version counts the changes of each member's assignments (rule M3).
	version map[string]uint64
	jobs    map[uint64]*Job
	toPurge map[string][]catalog.Retired // by member: what it has yet to purge
	removed []Removal                    // oldest first
	done    results
	view    *View
	// moved: sources have other readers or are gone, and what follows from that is worked out
	// at the end of the entry.
	moved bool
	// ended are the sources that this entry has removed from the catalog.
	ended []uint64
	// published is the latest view, and reassigned the sources whose assignment has changed since.
	published  *View
	reassigned []uint64
	// protocol is View.Protocol.
	protocol int
}

// Founding is set by the first entry of a cluster. Only Replicas can change.
type Founding struct {
	ClusterID  string
	Partitions uint32
	Replicas   int
}

// Phase is where a member is in its life.
type Phase string

// The phases of a member.
const (
	Active  Phase = "active"
	Leaving Phase = "leaving" // gives its partitions and sources away, then is removed
)

// Member is a node of the cluster.
type Member struct {
	Name     string
	ServerID string // Raft server id: stable for a data folder
	Raft     string // addresses, host:port
	Link     string
	HTTP     string
	Zone     string
	Weight   float64
	Version  string // software version
	Boot     uint64 // boot id of the process that introduced itself last
	Phase    Phase
	// Stuck is why it takes no part although gossip hears it; "" = it does.
	Stuck string `msgpack:",omitempty"`
	// Draining: this process is shutting down and hands its sources over.
	Draining bool `msgpack:",omitempty"`
}

// Removal remembers the process of a member that was removed: it does not come in
// again by itself. Another process of the same data folder may.
type Removal struct {
	ServerID string
	Boot     uint64
}

// keepRemovals bounds the memory of removals. A process that was removed ends as soon
// as it hears of it, long before so many others are.
const keepRemovals = 1024

// Owner is a node that holds a partition.
type Owner struct {
	Name string
	// Boot is the boot id under which this copy is complete; it may be read only while
	// it is the member's present one.
	Boot uint64
	// Except are the stripes that the node does not hold; none unless the partition is striped.
	Except shard.StripeSet `msgpack:",omitempty"`
}

// Assignment says which node reads a source.
type Assignment struct {
	Node string
	// Tenure is the log index of the entry that made it; the first reader of a source has
	// the index of the source itself.
	Tenure uint64
	// Rerouted: another node could not reach the engine, so rebalancing leaves the source here.
	Rerouted bool     `msgpack:",omitempty"`
	Handover Handover `msgpack:",omitempty"`
}

// New returns the state before the first entry.
func New() *State {
	return &State{
		members: map[string]*Member{}, catalog: catalog.New(), assignments: map[uint64]Assignment{}, begun: map[uint64]bool{},
		version: map[string]uint64{}, jobs: map[uint64]*Job{}, toPurge: map[string][]catalog.Retired{},
		handovers: map[uint64]bool{},
	}
}

// Index returns the log index of the last entry applied.
func (s *State) Index() uint64 { return s.index }

// founded refuses commands on a state without its first entry.
func (s *State) founded() error {
	if s.cluster.ClusterID == "" {
		return fmt.Errorf("%w: the cluster has not been founded", ErrRefused)
	}
	return nil
}

func (s *State) found(f Founding, protocol int) error {
	if s.cluster.ClusterID != "" {
		return fmt.Errorf("%w: the cluster %s exists already", ErrRefused, s.cluster.ClusterID)
	}
	if f.ClusterID == "" || f.Partitions == 0 || f.Replicas < 1 {
		return fmt.Errorf("%w: a cluster needs an id, at least one partition and one replica", ErrRefused)
	}
	s.cluster = f
	if protocol > Protocol7 { // a protocol 7 node would not record it
		s.protocol = protocol
	}
	s.owners = make([][]Owner, f.Partitions)
	return nil
}

// introduce adds a member or takes note of its new process.
func (s *State) introduce(m Member) error {
	if m.Name == "" || m.ServerID == "" || m.Boot == 0 {
		return fmt.Errorf("%w: a member needs a name, a server id and a boot id", ErrRefused)
	}
	old := s.members[m.Name]
	if old != nil && old.ServerID != m.ServerID {
		return fmt.Errorf("%w: the name %s belongs to another node (%s): if this is the same machine after a lost disk, kvcluster remove %s at another node; else give this one another --name", ErrRefused, m.Name, old.ServerID, m.Name)
	}
	for _, o := range s.members {
		if o.Name != m.Name && o.ServerID == m.ServerID {
			return fmt.Errorf("%w: this data folder belongs to member %s, not to %s", ErrRefused, o.Name, m.Name)
		}
	}
	if slices.Contains(s.removed, Removal{m.ServerID, m.Boot}) {
		return fmt.Errorf("%w: the process of member %s was removed from the cluster; start it again to join with an empty index", ErrRefused, m.Name)
	}
	m.Phase = Active
	if old == nil || old.Boot != m.Boot {
		// The process does not know which lives have ended, and who has not heard of that
		// either may send it their content: it purges them too.
		s.purgeAll(m.Name)
	}
	if old == nil {
		s.members[m.Name] = &m
		s.removed = slices.DeleteFunc(s.removed, func(r Removal) bool { return r.ServerID == m.ServerID })
		return nil
	}
	m.Phase, m.Stuck = old.Phase, old.Stuck
	rebooted := old.Boot != m.Boot
	m.Draining = old.Draining && !rebooted
	*old = m
	if rebooted {
		s.rebooted(m.Name)
	}
	return nil
}

// rebooted gives the sources of a restarted node new tenures (rule T1) and aborts jobs
// that were filling the old process. What it owned stays with it, not ready, until a
// job fills it.
func (s *State) rebooted(name string) {
	for id, a := range s.assignments {
		if a.Node == name {
			s.setAssignment(id, Assignment{Node: name, Tenure: s.index})
			s.version[name] = s.index
			s.catalog.TakenOver(s.index, id)
		}
	}
	s.cancelOffersTo(name)
	s.abortVoid(name)
	s.reopenReports(name)
}

// meant returns a member that a command is about. boots are the processes of it that its
// author knew; who has started again since may have left and come back in between, and a
// command that comes late, or a second time, is not about that.
func (s *State) meant(name string, boots []uint64) (*Member, error) {
	m := s.members[name]
	if m == nil {
		return nil, fmt.Errorf("%w: member %s", ErrUnknown, name)
	}
	if len(boots) > 0 && !slices.Contains(boots, m.Boot) {
		return nil, fmt.Errorf("%w: %s has started again since; ask once more if that is still what you want", ErrRefused, name)
	}
	return m, nil
}

// leave marks a member; the leader then gives its partitions and sources away.
func (s *State) leave(name string, boots []uint64) error {
	m, err := s.meant(name, boots)
	if err != nil {
		return err
	}
	if s.lastActive(name) {
		return fmt.Errorf("%w: %s is the last member that stays; nobody could take over what it holds", ErrRefused, name)
	}
	m.Phase = Leaving
	s.cancelOffersTo(name)
	s.abortVoid(name) // it is not filled any more
	return nil
}

// lastActive reports whether no other member stays.
func (s *State) lastActive(name string) bool {
	for _, m := range s.members {
		if m.Name != name && m.Phase == Active {
			return false
		}
	}
	return true
}

// remove forgets a member: it is gone for good. A node that comes back under the same
// name starts empty. boots are the processes of it that are meant, the one that the log
// knows and one that is seen and was not introduced yet: none of them comes in again. A
// member that has started again since is not removed.
func (s *State) remove(name string, boots []uint64) error {
	m, err := s.meant(name, boots)
	if err != nil {
		return err
	}
	if s.lastActive(name) {
		return fmt.Errorf("%w: %s is the last member that stays", ErrRefused, name)
	}
	delete(s.members, name)
	s.removed = append(s.removed, Removal{m.ServerID, m.Boot})
	for _, b := range boots {
		if b != m.Boot {
			s.removed = append(s.removed, Removal{m.ServerID, b})
		}
	}
	s.removed = s.removed[max(0, len(s.removed)-keepRemovals):]
	for p := range s.owners {
		s.owners[p] = slices.DeleteFunc(s.owners[p], func(o Owner) bool { return o.Name == name })
	}
	s.abortVoid(name)
	for id, a := range s.assignments {
		if a.Node == name {
			s.dropAssignment(id)
		}
	}
	s.cancelOffersTo(name)
	delete(s.version, name)
	s.settleJobs()
	s.purgeNothing(name)
	return nil
}

// stuck notes whether a member takes part.
func (s *State) stuck(c Stuck) error {
	m := s.members[c.Member]
	if m == nil {
		return fmt.Errorf("%w: member %s", ErrUnknown, c.Member)
	}
	if m.Boot == c.Boot {
		m.Stuck = c.Why
	}
	return nil
}

// reads reports whether what a reader said under a tenure still counts: nobody has read the
// rank since. Tenure 0 always does.
func (s *State) reads(tenure uint64, instance string, rank uint32) bool {
	return tenure == 0 || s.assignments[s.catalog.SourceOf(instance, rank)].Tenure == tenure
}

// assignSource gives a source to an ingest node; the entry's index is the tenure.
func (s *State) assignSource(a Assign) error {
	source, node := a.Source, a.Node
	if s.members[node] == nil {
		return fmt.Errorf("%w: member %s", ErrUnknown, node)
	}
	endpoint, lives := s.catalog.Feeds(source)
	if len(lives) == 0 {
		return fmt.Errorf("%w: source %d", ErrUnknown, source)
	}
	old, assigned := s.assignments[source]
	if assigned && old.Node == node && (a.Over == 0 || a.Over != old.Tenure) {
		return nil
	}
	if a.Lost != (catalog.Retired{}) && !slices.Contains(lives, a.Lost) {
		return nil
	}
	if assigned && old.Node != node && catalog.Binds(endpoint) {
		return fmt.Errorf("%w: the engines of source %d connect to %s; it stays there until that member is removed", ErrRefused, source, old.Node)
	}
	s.setAssignment(source, Assignment{Node: node, Tenure: s.index})
	if !s.begun[source] {
		// Nobody has written anything of its lives, so its first reader continues them: the
		// tenure is as old as the source.
		s.setAssignment(source, Assignment{Node: node, Tenure: source})
		s.begun[source] = true
	} else {
		s.catalog.TakenOver(s.index, source)
	}
	s.version[node] = s.index
	if assigned && old.Node != node {
		s.version[old.Node] = s.index
	}
	s.reopenReports(node) // the old node is let go at the end of the entry: the job waits for one of them
	s.moved = true
	return nil
}

func sortedOwners(owners []Owner) []Owner {
	slices.SortFunc(owners, func(a, b Owner) int { return cmp.Compare(a.Name, b.Name) })
	return owners
}
