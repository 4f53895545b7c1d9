package state

import "github.com/kvcluster/kvcluster/shard/catalog"

// SetStanding says whether a rank's stream is behind its engine. It does nothing when the
// source has another ingest node by now.
type SetStanding struct {
	Instance string
	Rank     uint32
	Life     uint64
	Tenure   uint64
	Standing catalog.Standing
}

func (s *State) setStanding(c SetStanding) error {
	if !s.reads(c.Tenure, c.Instance, c.Rank) {
		return nil
	}
	return s.catalog.SetStanding(s.index, c.Instance, c.Rank, c.Life, c.Standing)
}

// Reroute moves a source from a node that cannot reach its engine to one that can. It does
// nothing when the source has another assignment epoch than Tenure by now.
type Reroute struct {
	Source, Tenure uint64
	Node           string
}

func (s *State) reroute(c Reroute) error {
	if old, ok := s.assignments[c.Source]; !ok || old.Tenure != c.Tenure {
		return nil
	}
	if err := s.assignSource(Assign{Source: c.Source, Node: c.Node}); err != nil {
		return err
	}
	a := s.assignments[c.Source]
	a.Rerouted = true
	s.setAssignment(c.Source, a)
	return nil
}
