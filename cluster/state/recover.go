package state

import (
	"fmt"
	"maps"
	"slices"
)

// Recover makes the member with a server ID the only one, in a cluster with a new ID. It is
// not a command: it is applied to one node's state while that node is stopped.
func (s *State) Recover(serverID, clusterID string) error {
	var survivor *Member
	for _, m := range s.members {
		if m.ServerID == serverID {
			survivor = m
		}
	}
	if survivor == nil {
		return fmt.Errorf("%w: this node is not a member according to its own log; use the data directory of another node", ErrRefused)
	}
	survivor.Phase, survivor.Stuck = Active, ""
	for _, name := range slices.Sorted(maps.Keys(s.members)) {
		if name != survivor.Name {
			if err := s.remove(name, nil); err != nil {
				return err
			}
		}
	}
	s.cluster.ClusterID, s.view = clusterID, nil
	return nil
}
