package state

import "github.com/kvcluster/kvcluster/shard/catalog"

// SetCondition records whether a rank's stream is behind its engine. It does nothing unless Incarnation is the
// current incarnation and AssignmentEpoch is the current assignment epoch or 0.
type SetCondition struct {
	Worker          string            `msgpack:"Instance"`
	Rank            uint32            `msgpack:"Rank"`
	Incarnation     uint64            `msgpack:"Life"`
	AssignmentEpoch uint64            `msgpack:"Tenure"`
	Condition       catalog.Condition `msgpack:"Standing"`
}

func (s *State) setCondition(c SetCondition) error {
	if !s.isCurrentEpoch(c.AssignmentEpoch, c.Worker, c.Rank) {
		return nil
	}
	return s.catalog.SetCondition(s.index, c.Worker, c.Rank, c.Incarnation, c.Condition)
}

// SetDoubts replaces the doubts that a rank's ingest node reports. Incarnation and AssignmentEpoch are as in SetCondition.
// It needs Protocol15.
type SetDoubts struct {
	Worker          string         `msgpack:"Instance"`
	Rank            uint32         `msgpack:"Rank"`
	Incarnation     uint64         `msgpack:"Life"`
	AssignmentEpoch uint64         `msgpack:"Tenure"`
	Doubts          catalog.Doubts `msgpack:"Doubts"`
}

func (s *State) setDoubts(c SetDoubts) error {
	if !s.isCurrentEpoch(c.AssignmentEpoch, c.Worker, c.Rank) {
		return nil
	}
	return s.catalog.SetDoubts(s.index, c.Worker, c.Rank, c.Incarnation, c.Doubts)
}

// Reroute moves a source from a node that cannot reach its engine to one that can. It does
// nothing unless AssignmentEpoch is the source's current assignment epoch.
type Reroute struct {
	Source          uint64 `msgpack:"Source"`
	AssignmentEpoch uint64 `msgpack:"Tenure"`
	Node            string `msgpack:"Node"`
}

func (s *State) reroute(c Reroute) error {
	if old, ok := s.assignments.get(c.Source); !ok || old.AssignmentEpoch != c.AssignmentEpoch {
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
