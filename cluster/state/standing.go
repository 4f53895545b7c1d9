package state

import "github.com/kvcluster/kvcluster/shard/catalog"

// SetStanding records whether a rank's stream is behind its engine. It does nothing unless Life is the
// current incarnation and Tenure is the current assignment epoch or 0.
type SetStanding struct {
	Instance string
	Rank     uint32
	Life     uint64
	Tenure   uint64
	Standing catalog.Standing
}

func (s *State) setStanding(c SetStanding) error {
	if !s.isCurrentEpoch(c.Tenure, c.Instance, c.Rank) {
		return nil
	}
	return s.catalog.SetStanding(s.index, c.Instance, c.Rank, c.Life, c.Standing)
}

// SetDoubts replaces the doubts that a rank's ingest node reports. Life and Tenure are as in SetStanding.
// It needs Protocol15.
type SetDoubts struct {
	Instance string
	Rank     uint32
	Life     uint64
	Tenure   uint64
	Doubts   catalog.Doubts
}

func (s *State) setDoubts(c SetDoubts) error {
	if !s.isCurrentEpoch(c.Tenure, c.Instance, c.Rank) {
		return nil
	}
	return s.catalog.SetDoubts(s.index, c.Instance, c.Rank, c.Life, c.Doubts)
}

// Reroute moves a source from a node that cannot reach its engine to one that can. It does
// nothing unless Tenure is the source's current assignment epoch.
type Reroute struct {
	Source, Tenure uint64
	Node           string
}

func (s *State) reroute(c Reroute) error {
	if old, ok := s.assignments.get(c.Source); !ok || old.Tenure != c.Tenure {
		return nil
	}
	if err := s.assignSource(Assign{Source: c.Source, Node: c.Node}); err != nil {
		return err
	}
	a, _ := s.assignments.get(c.Source)
	a.Rerouted = true
	s.setAssignment(c.Source, a)
	return nil
}
