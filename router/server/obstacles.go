package server

import (
	"context"
	"errors"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// registerOverObstacles adds a rank. One with a serving URL replaces the conflicting workers that have none, unless they
// are a working fleet with another block size. If it fails between those steps, a repetition completes it.
func (r *Router) registerOverObstacles(ctx context.Context, reg catalog.Registration) error {
	conflict := r.cluster.Register(ctx, reg)
	if !errors.Is(conflict, catalog.ErrConflict) {
		return conflict
	}
	obstacles := r.cluster.View().Obstacles(reg)
	if len(obstacles) == 0 || r.differsFromWorkingFleet(reg) {
		return conflict
	}
	for _, u := range obstacles {
		r.log.Warn("unregistering a conflicting worker or rank that has no serving URL", "instance", u.Worker, "for", reg.Worker, "conflict", conflict)
		if err := r.cluster.Unregister(ctx, u); err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return r.cluster.Register(ctx, reg)
}

// differsFromWorkingFleet reports whether the engine of another worker supports a block size that reg contradicts.
func (r *Router) differsFromWorkingFleet(reg catalog.Registration) bool {
	view := r.cluster.View()
	return slices.ContainsFunc(r.cluster.Streams(), func(s StreamStatus) bool {
		w, exists := view.Worker(s.Instance)
		return exists && w.Name != reg.Worker && w.Group.Key == reg.Group && w.Group.BlockSize != reg.BlockSize && s.supportsBlockSize()
	})
}

// supportsBlockSize reports whether the rank holds blocks, or has a publisher that has sent no other size.
func (s *StreamStatus) supportsBlockSize() bool {
	hasPublisher := s.Batches > 0 || s.State != StreamPending && s.State != StreamFailed
	return s.Held != [indexer.NumTiers]uint64{} || hasPublisher && s.BlockSizeMismatches == 0
}
