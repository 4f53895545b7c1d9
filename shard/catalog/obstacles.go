package catalog

import "slices"

// GetsPrompts reports whether routers send requests to a rank of the worker.
func (w Worker) GetsPrompts() bool {
	return slices.ContainsFunc(w.Ranks, func(r Rank) bool { return r.ServingURL != "" })
}

// Obstacles returns the removals after which a registration with a serving URL no longer conflicts with another rank,
// group, block size or pushed topic. Naming a source of events takes a lower role than a serving URL, and must not keep
// an engine out. Obstacles returns nil if the registration is invalid, or if one of those conflicts is with a serving URL.
func (v *View) Obstacles(r Registration) (removals []Unregistration) {
	var newWorker *worker
	if r.ServingURL == "" || r.checkPool() != nil || newWorker.checkDynamo(r) != nil {
		return nil
	}
	for _, w := range v.Workers() {
		removal := Unregistration{Worker: w.Name, Model: w.Group.Key.Model, Group: &w.Group.Key.RoutingGroup}
		if w.excludes(r) {
			if w.GetsPrompts() {
				return nil
			}
			removals = append(removals, removal)
			continue
		}
		for _, rank := range w.Ranks {
			if !rank.excludes(r) {
				continue
			}
			if rank.ServingURL != "" {
				return nil
			}
			removal.Rank = &rank.Rank
			removals = append(removals, removal)
		}
	}
	return removals
}

// excludes reports whether a registration conflicts with the worker as a whole.
func (w Worker) excludes(r Registration) bool {
	if w.Group.Key == r.Group && w.Group.BlockSize != r.BlockSize {
		return true
	}
	if w.Name == r.Worker {
		return w.Group.Key != r.Group
	}
	return Binds(r.Endpoint) && slices.ContainsFunc(w.Ranks, func(rank Rank) bool { return rank.source() == r.source() })
}

// excludes reports whether a registration of the same worker conflicts with the rank.
func (rank Rank) excludes(r Registration) bool {
	otherPool := r.Pool != "" && rank.Pool != "" && rank.Pool != r.Pool
	sharedDynamoEndpoint := rank.Endpoint == r.Endpoint && rank.DynamoPublisher|r.DynamoPublisher != 0
	return rank.Worker == r.Worker && (rank.Rank == r.Rank || otherPool || sharedDynamoEndpoint)
}
