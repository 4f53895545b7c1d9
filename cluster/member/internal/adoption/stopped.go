package adoption

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// A member that has shut down keeps its replicas in its final snapshot. If a partition has no other replica, the
// adoption waits for that member as long as the leader does, because starting over would lose the slot's blocks in
// all partitions.

// stoppedError means that a partition's last replicas are on members that may return with them.
type stoppedError struct {
	partition int
	owners    []string
}

func (e stoppedError) Error() string {
	return fmt.Sprintf("the last replicas of partition %d are on %v, which have stopped", e.partition, e.owners)
}

// mayReturn reports whether a member has shut down within the grace period. One that has been absent since this
// process started may have, because the last nodes of a cluster have no quorum to record their shutdown.
func (a *Adopter) mayReturn(name string) bool {
	m, isMember := a.deps.Peers.View().Member(name)
	died, dead := a.deps.Peers.DeadSince(name)
	switch {
	case !isMember || !dead:
		return false
	case !died.After(a.began):
		return time.Since(a.began) < a.deps.Grace
	}
	return m.Draining && time.Since(died) < a.deps.Grace
}

// awaitStopped waits until one of the owners has returned, or is no longer expected to.
func (a *Adopter) awaitStopped(ctx context.Context, owners []string) {
	a.waiting.Add(1)
	defer a.waiting.Add(-1)
	settled := func(name string) bool { return !a.mayReturn(name) }
	for !slices.ContainsFunc(owners, settled) {
		if transport.Sleep(ctx, retryDelay) != nil {
			return
		}
	}
}

// AwaitsOwners reports whether an adoption is waiting for members that have shut down.
func (a *Adopter) AwaitsOwners() bool { return a.waiting.Load() > 0 }
