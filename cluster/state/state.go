package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Errors of commands. Results are replicated and stored, so a Result carries a Code in their place.
var (
	// ErrRefused means that the command contradicts the state.
	ErrRefused = errors.New("refused")
	// ErrUnknown means that the command names something that does not exist.
	ErrUnknown = errors.New("unknown")
)

// State is the replicated state. It is not safe for concurrent use: all fields belong to the goroutine that
// applies the log. Other goroutines read an immutable View.
type State struct {
	index         uint64             // Raft index of the latest applied entry
	cluster       BootstrapConfig    // zero until the cluster is bootstrapped
	members       map[string]*Member // by name
	catalog       *catalog.Catalog   // groups, workers, slots and sources
	owners        [][]Owner          // the shard map: by partition, ordered by name
	assignments   assignmentTable
	unassigned    map[uint64]bool     // sources without an assignment
	workloads     map[string]Workload // sums of assignments, by node; views share the map, and no sum is zero
	pushed        map[uint64]bool     // assigned sources that count in Workload.Pushed
	handovers     map[uint64]bool     // sources with a handover in progress
	stripes       stripeTable         // the stripe of each source
	stripeSources [shard.Stripes]int  // number of sources in each stripe
	// begun holds the sources that have been assigned at least once, so their slots may have data.
	begun map[uint64]bool
	// version holds, for each member, the Raft index of the latest change to its assignments (rule M3).
	version map[string]uint64
	jobs    map[uint64]*Job              // shard map changes in progress, by ID
	toPurge map[string][]catalog.Retired // by member: the retired slots that it has yet to purge
	removed []Removal                    // processes of removed members, oldest first
	results resultCache                  // results of recent commands, by command ID
	view    *View                        // cached result of SharedView; nil after a change
	listed  *View                        // the latest result of View
	// sourcesMoved is set if the current entry has reassigned or removed sources. Apply then updates the
	// assignments and jobs once, at the end of the entry.
	sourcesMoved bool
	// removedSources are the sources that the current entry has removed from the catalog.
	removedSources []uint64
	// published is the latest view, and reassigned the sources whose assignment has changed since.
	published  *View
	reassigned []uint64
	// protocol is View.Protocol.
	protocol int
}

// BootstrapConfig holds the settings that the cluster's bootstrap entry fixes. Only Replicas can change later.
type BootstrapConfig struct {
	ClusterID  string `msgpack:"ClusterID"`
	Partitions uint32 `msgpack:"Partitions"`
	Replicas   int    `msgpack:"Replicas"`
}

// Phase is the stage of a node's membership.
type Phase string

// The phases of a member.
const (
	Active  Phase = "active"
	Leaving Phase = "leaving" // moves its partitions and sources to other nodes, then is removed
)

// Member is a node of the cluster.
type Member struct {
	Name     string  `msgpack:"Name"`
	ServerID string  `msgpack:"ServerID"` // Raft server ID; stable for a data directory
	Raft     string  `msgpack:"Raft"`     // Raft, Link and HTTP are host:port addresses
	Link     string  `msgpack:"Link"`
	HTTP     string  `msgpack:"HTTP"`
	Zone     string  `msgpack:"Zone"`
	Weight   float64 `msgpack:"Weight"`
	Version  string  `msgpack:"Version"` // software version
	Boot     uint64  `msgpack:"Boot"`    // boot ID of the most recently introduced process
	Phase    Phase   `msgpack:"Phase"`
	// Stuck is the reason why the member does not participate although gossip reports it alive; "" = it does.
	Stuck string `msgpack:"Stuck,omitempty"`
	// Draining is set while this process shuts down and hands its sources over.
	Draining bool `msgpack:"Draining,omitempty"`
	// Quarantine limits this process. A restart ends it.
	Quarantine Quarantine `msgpack:"Quarantine,omitempty"`
	// Reduced is how many quarters of its share of the streams this process has lost outside a quarantine.
	Reduced uint8 `msgpack:"Reduced,omitempty"`
	// LeavesAtShutdown is set if this process itself asked for the phase Leaving. A restart ends that leave.
	LeavesAtShutdown bool `msgpack:"LeavesAtShutdown,omitempty"`
	// Machine is equal for members that run on one machine; "" = unknown.
	Machine string `msgpack:"Machine,omitempty"`
	// MaxRanks is the member's latest RankLimit; 0 = none. It outlasts the process, which must be able to start again.
	MaxRanks int `msgpack:"MaxRanks,omitempty"`
}

// Announced returns the member without what the log has decided about it.
func (m Member) Announced() Member {
	m.Phase, m.Stuck, m.Draining, m.Quarantine, m.Reduced, m.LeavesAtShutdown = "", "", false, Quarantine{}, 0, false
	m.MaxRanks = 0
	return m
}

// Removal identifies a process of a removed member, which may not rejoin. A new process on the same data
// directory may.
type Removal struct {
	ServerID string `msgpack:"ServerID"`
	Boot     uint64 `msgpack:"Boot"`
}

// maxRemovals bounds the list of removals. A removed process exits as soon as it learns of its removal,
// long before this many others are removed.
const maxRemovals = 1024

// Owner is a node that holds a partition.
type Owner struct {
	Name string `msgpack:"Name"`
	// Boot is the boot ID of the process that has the complete replica. The replica is readable only while
	// this is the member's current boot ID.
	Boot uint64 `msgpack:"Boot"`
	// Except are the stripes that the node does not hold; none unless the partition is striped.
	Except shard.StripeSet `msgpack:"Except,omitempty"`
}

// Assignment names the ingest node of a source.
type Assignment struct {
	Node string `msgpack:"Node"`
	// AssignmentEpoch is a fencing token: the Raft index of the entry that made the assignment.
	// A source's first assignment uses the source ID, which is the index of its registration.
	AssignmentEpoch uint64 `msgpack:"Tenure"`
	// Rerouted is set if another node could not reach the engine. It is stored, but decides nothing.
	Rerouted bool     `msgpack:"Rerouted,omitempty"`
	Handover Handover `msgpack:"Handover,omitempty"`
}

// New returns the state before the first entry.
func New() *State {
	return &State{
		members: map[string]*Member{}, catalog: catalog.New(), begun: map[uint64]bool{},
		version: map[string]uint64{}, jobs: map[uint64]*Job{}, toPurge: map[string][]catalog.Retired{},
		handovers: map[uint64]bool{}, workloads: map[string]Workload{}, pushed: map[uint64]bool{}, unassigned: map[uint64]bool{},
	}
}

// Index returns the log index of the last entry applied.
func (s *State) Index() uint64 { return s.index }

// checkBootstrapped returns an error until the cluster's bootstrap entry has been applied.
func (s *State) checkBootstrapped() error {
	if s.cluster.ClusterID == "" {
		return fmt.Errorf("%w: the cluster has not been bootstrapped", ErrRefused)
	}
	return nil
}

func (s *State) bootstrap(f BootstrapConfig, protocol int) error {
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

// introduce adds a member or records its new process.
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
			return fmt.Errorf("%w: this data directory belongs to member %s, not to %s", ErrRefused, o.Name, m.Name)
		}
	}
	if slices.Contains(s.removed, Removal{m.ServerID, m.Boot}) {
		return fmt.Errorf("%w: the process of member %s was removed from the cluster; start it again to join with an empty index", ErrRefused, m.Name)
	}
	m.Phase = Active
	if !s.supports(Protocol11) { // as in the release that wrote the log
		m.Machine = ""
	}
	if old == nil || old.Boot != m.Boot {
		// A new process does not know which incarnations have ended, and a lagging peer may still send it
		// their data. It must therefore purge those slots too.
		s.inheritPendingPurges(m.Name)
	}
	if old == nil {
		s.members[m.Name] = &m
		s.removed = slices.DeleteFunc(s.removed, func(r Removal) bool { return r.ServerID == m.ServerID })
		return nil
	}
	m.Phase, m.Stuck = old.Phase, old.Stuck
	m.MaxRanks = old.MaxRanks
	rebooted := old.Boot != m.Boot
	m.Draining, m.Quarantine = old.Draining && !rebooted, Quarantine{}
	if !rebooted {
		m.Quarantine, m.Reduced, m.LeavesAtShutdown = old.Quarantine, old.Reduced, old.LeavesAtShutdown
	} else if old.LeavesAtShutdown {
		m.Phase = Active
	}
	*old = m
	if rebooted {
		s.rebooted(m.Name)
	}
	return nil
}

// rebooted gives the sources of a restarted node new assignment epochs (rule T1) and aborts the jobs that
// depended on the old process. The node keeps its partitions, but is not ready until a job has resynced it.
func (s *State) rebooted(name string) {
	for id, a := range s.assignments.all {
		if a.Node == name {
			s.setAssignment(id, Assignment{Node: name, AssignmentEpoch: s.index})
			s.version[name] = s.index
			s.catalog.FailedOver(s.index, id)
		}
	}
	s.cancelOffersTo(name)
	s.abortImpossibleJobs(name)
	s.reopenReports(name)
}

// targetMember returns the member that a command targets. boots are the member's boot IDs that the proposer
// knew; empty = any. A member with another boot ID may have left and rejoined since, so a late or repeated
// command must not affect it.
func (s *State) targetMember(name string, boots []uint64) (*Member, error) {
	m := s.members[name]
	if m == nil {
		return nil, fmt.Errorf("%w: member %s", ErrUnknown, name)
	}
	if len(boots) > 0 && !slices.Contains(boots, m.Boot) {
		return nil, fmt.Errorf("%w: %s has started again since; ask once more if that is still what you want", ErrRefused, name)
	}
	return m, nil
}

// leave marks a member as Leaving. The leader then moves its partitions and sources to other nodes.
func (s *State) leave(name string, boots []uint64, atShutdown bool) error {
	m, err := s.targetMember(name, boots)
	if err != nil {
		return err
	}
	if s.lastActive(name) {
		return fmt.Errorf("%w: %s is the last member that stays; add a node that can take over its partitions first", ErrRefused, name)
	}
	m.LeavesAtShutdown = atShutdown && (m.Phase == Active || m.LeavesAtShutdown) // an operator's request prevails
	m.Phase = Leaving
	s.cancelOffersTo(name)
	s.abortImpossibleJobs(name) // a leaving member receives no new replicas
	return nil
}

// lastActive reports whether no member other than name is Active.
func (s *State) lastActive(name string) bool {
	for _, m := range s.members {
		if m.Name != name && m.Phase == Active {
			return false
		}
	}
	return true
}

// remove deletes a member permanently. A node that rejoins under the same name starts empty.
// boots are the targeted processes: the one in the log, and possibly one that is running but has not been
// introduced yet. None of them may rejoin. A member whose boot ID is not among them is not removed.
func (s *State) remove(name string, boots []uint64) error {
	m, err := s.targetMember(name, boots)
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
	s.removed = s.removed[max(0, len(s.removed)-maxRemovals):]
	for p := range s.owners {
		s.owners[p] = slices.DeleteFunc(s.owners[p], func(o Owner) bool { return o.Name == name })
	}
	s.abortImpossibleJobs(name)
	for id, a := range s.assignments.all {
		if a.Node == name {
			s.dropAssignment(id)
		}
	}
	s.cancelOffersTo(name)
	delete(s.version, name)
	s.settleJobs()
	s.dropPendingPurges(name)
	return nil
}

// setStuck sets or clears Member.Stuck. It ignores a command about another process of the member.
func (s *State) setStuck(c Stuck) error {
	m := s.members[c.Member]
	if m == nil {
		return fmt.Errorf("%w: member %s", ErrUnknown, c.Member)
	}
	if m.Boot == c.Boot {
		m.Stuck = c.Why
	}
	return nil
}

// isCurrentEpoch reports whether epoch is the current assignment epoch of the rank's source. It fences
// commands from former ingest nodes. Epoch 0 always passes.
func (s *State) isCurrentEpoch(epoch uint64, worker string, rank uint32) bool {
	a, _ := s.assignments.get(s.catalog.SourceOf(worker, rank))
	return epoch == 0 || a.AssignmentEpoch == epoch
}

// assignSource assigns a source to an ingest node. Any assignment but the first is a failover: its epoch is
// the entry's index, and the source's ranks are marked as catching up.
func (s *State) assignSource(a Assign) error {
	source, node := a.Source, a.Node
	if s.members[node] == nil {
		return fmt.Errorf("%w: member %s", ErrUnknown, node)
	}
	endpoint, incarnations := s.catalog.Feeds(source)
	if len(incarnations) == 0 {
		return fmt.Errorf("%w: source %d", ErrUnknown, source)
	}
	old, assigned := s.assignments.get(source)
	if assigned && old.Node == node && (a.Over == 0 || a.Over != old.AssignmentEpoch) {
		return nil
	}
	if a.Lost != (catalog.Retired{}) && !slices.Contains(incarnations, a.Lost) {
		return nil
	}
	if assigned && old.Node != node && catalog.Binds(endpoint) {
		return fmt.Errorf("%w: the engines of source %d connect to %s; it stays there until that member is removed", ErrRefused, source, old.Node)
	}
	s.setAssignment(source, Assignment{Node: node, AssignmentEpoch: s.index})
	if !s.begun[source] {
		// The slots have no data yet. An epoch as old as the source makes the first ingest node continue
		// its incarnations instead of adopting replicas.
		s.setAssignment(source, Assignment{Node: node, AssignmentEpoch: source})
		s.begun[source] = true
	} else {
		s.catalog.FailedOver(s.index, source)
	}
	s.version[node] = s.index
	if assigned && old.Node != node {
		s.version[old.Node] = s.index
	}
	s.reopenReports(node) // jobs stop waiting for the old node at the end of the entry, so they always wait for one of the two
	s.sourcesMoved = true
	return nil
}

func sortedOwners(owners []Owner) []Owner {
	slices.SortFunc(owners, func(a, b Owner) int { return cmp.Compare(a.Name, b.Name) })
	return owners
}
