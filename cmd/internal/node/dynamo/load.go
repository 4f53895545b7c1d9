package dynamo

import "time"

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
	complete bool      // it never ends: a new worker's cache is empty
}

func (l load) next(active, ranks int, now time.Time) load {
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

// measureLoads compares the fleet with the latest list of workers.
func (r *registrar) measureLoads(fleet *fleet) {
	active, loads := map[string]int{}, map[string]load{}
	for key, rank := range fleet.ranks {
		if have := r.have[key]; have.active && have.Registration == rank {
			active[rank.Group]++
		}
	}
	for name, group := range fleet.groups {
		loads[name] = (*r.loads.Load())[name].next(active[name], group.ranks, time.Now())
	}
	r.loads.Store(&loads)
}
