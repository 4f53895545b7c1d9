package state

import "fmt"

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
