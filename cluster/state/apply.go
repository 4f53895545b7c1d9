package state

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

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
	case c.DrainWorker != nil && s.supports(Protocol9): // an old log may hold a refused one
		return s.drainWorker(*c.DrainWorker)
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

func (s *State) drainWorker(d catalog.Drain) error {
	if !s.supports(Protocol16) {
		d.Period = catalog.DrainPeriod{}
	}
	return s.catalog.Drain(s.index, d)
}

func (s *State) register(c Registration) error {
	if !s.supports(Protocol16) { // as a member of release 1.2 does
		c.PullAddress = ""
		if s.supports(Protocol15) && c.Unsets("pull_address") {
			return fmt.Errorf("%w: unset has pull_address, which requires protocol %d; upgrade the older members first", catalog.ErrInvalid, Protocol16)
		}
	}
	c.NoFullReports = c.NoFullReports && s.supports(Protocol9) // as in the release that wrote the log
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

// MaxReplicas bounds the replication factor.
const MaxReplicas = 7

// setReplicas changes the replication factor. The planner then adds or drops replicas.
func (s *State) setReplicas(n int) error {
	if n < 1 || n > MaxReplicas {
		return fmt.Errorf("%w: replicas is %d, must be 1 to %d", ErrRefused, n, MaxReplicas)
	}
	s.cluster.Replicas = n
	return nil
}
