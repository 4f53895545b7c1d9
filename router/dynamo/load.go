package dynamo

import (
	"context"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// A large fleet always has a broken worker. A group therefore also counts as loaded if mostRanks of it are, and no
// further rank has been for stragglerWait.
const (
	mostRanks     = 0.9
	stragglerWait = 30 * time.Second
)

// load is how far the nodes have got with the caches of one routing group.
type load struct {
	active   int       // the most ranks that were current at once
	advanced time.Time // when active last rose
	measured time.Time
	complete bool // it never ends: a new worker's cache is empty
}

func (l load) next(active, ranks int, now time.Time) load {
	l.measured = now
	if active > l.active {
		l.active, l.advanced = active, now
	}
	stalled := float64(active) >= mostRanks*float64(ranks) && now.Sub(l.advanced) >= stragglerWait
	l.complete = l.complete || active == ranks || stalled
	return l
}

// loading reports whether a group of the fleet is not loaded yet.
func (q *QueryServer) loading(fleet *fleet) bool {
	loads := *q.loads.Load()
	for group := range fleet.groups {
		if !loads[group].complete {
			return true
		}
	}
	return false
}

// hasCache reports whether the nodes hold a rank's cache. A rank is also active once they have given up waiting for its dump.
func hasCache(l api.Listener) bool {
	return l.Status == "active" && !slices.Contains(l.WarningKinds, "awaits_dump") && !slices.Contains(l.WarningKinds, "replay_silent")
}

// measureLoads reads the state of all streams while a group is loading. That costs time per rank, on every node.
func (r *registrar) measureLoads(ctx context.Context, fleet *fleet) error {
	if !r.loading(fleet) || time.Since(r.measured) < time.Duration(len(r.have))*time.Millisecond {
		return nil
	}
	workers, err := r.cfg.Control.Workers(ctx)
	if err != nil {
		return err
	}
	r.measured = time.Now()
	cached, active, loads := map[uint64]bool{}, map[string]int{}, map[string]load{}
	for _, w := range workers {
		for _, l := range w.Listeners {
			cached[l.DynamoPublisher] = hasCache(l)
		}
	}
	for _, rank := range fleet.allRanks {
		if cached[rank.DynamoPublisher] {
			active[rank.Group]++
		}
	}
	for name, group := range fleet.groups {
		loads[name] = (*r.loads.Load())[name].next(active[name], group.ranks, r.measured)
	}
	r.loads.Store(&loads)
	r.observed.raise()
	return nil
}
