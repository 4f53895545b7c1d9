package state

import "github.com/kvcluster/kvcluster/shard/catalog"

// SetStanding records whether a rank's stream is behind its engine. It does nothing unless Life is the
// current incarnation and Tenure is the current assignment epoch or 0.
type SetStanding struct {
	Instance string           `msgpack:"Instance"`
	Rank     uint32           `msgpack:"Rank"`
	Life     uint64           `msgpack:"Life"`
	Tenure   uint64           `msgpack:"Tenure"`
	Standing catalog.Standing `msgpack:"Standing"`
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
	Instance string         `msgpack:"Instance"`
	Rank     uint32         `msgpack:"Rank"`
	Life     uint64         `msgpack:"Life"`
	Tenure   uint64         `msgpack:"Tenure"`
	Doubts   catalog.Doubts `msgpack:"Doubts"`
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
	Source uint64 `msgpack:"Source"`
	Tenure uint64 `msgpack:"Tenure"`
	Node   string `msgpack:"Node"`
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
