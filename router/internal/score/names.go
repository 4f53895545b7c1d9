package score

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// usage records whether queries match one incarnation. It feeds the never_matched and slow_replay warnings.
type usage struct {
	seen    time.Time   // when the router first saw the incarnation; immutable
	matched atomic.Bool // a query has matched one of its blocks
	// holding is 1 + the group's query count when the incarnation was first seen to hold blocks, or 0 before.
	holding atomic.Uint64
}

// Names caches each group's newest roster that a query has used, and keeps the usage counters, which
// outlive views. It is safe for concurrent use.
type Names struct {
	building     sync.Mutex // so that concurrent queries build a roster once
	rosters      sync.Map   // group ID to *Roster
	incarnations sync.Map   // incarnation to *usage
	queries      sync.Map   // group ID to *atomic.Uint64
}

// roster returns the roster of a group of a view.
func (n *Names) roster(v *catalog.View, g *catalog.Group) *Roster {
	if last := n.latest(g); last != nil && last.Group == g {
		return last
	}
	n.building.Lock()
	defer n.building.Unlock()
	var r *Roster
	last := n.latest(g)
	if last != nil {
		r = n.derive(last, v, g)
	} else {
		r = n.newRoster(v, g)
		n.dropRemovedRosters(v)
	}
	if last == nil || last.index <= v.Index { // otherwise a slow query has an old view
		n.rosters.Store(g.ID, r)
	}
	return r
}

// Table returns the rank table of a group of a view.
func (n *Names) Table(v *catalog.View, g *catalog.Group) *api.RankTable {
	return n.roster(v, g).Table()
}

func (n *Names) latest(g *catalog.Group) *Roster {
	if r, ok := n.rosters.Load(g.ID); ok {
		return r.(*Roster)
	}
	return nil
}

func (n *Names) dropRemovedRosters(v *catalog.View) {
	for id := range n.rosters.Range {
		if _, ok := v.GroupByID(id.(uint32)); !ok {
			n.rosters.Delete(id)
		}
	}
}

func (n *Names) queriesOf(group uint32) *atomic.Uint64 {
	count, _ := n.queries.LoadOrStore(group, new(atomic.Uint64))
	return count.(*atomic.Uint64)
}

func (n *Names) usageOf(incarnation uint64) *usage {
	u, ok := n.incarnations.Load(incarnation)
	if !ok {
		u, _ = n.incarnations.LoadOrStore(incarnation, &usage{seen: time.Now()})
	}
	return u.(*usage)
}

// FirstSeen returns when the router first saw an incarnation.
func (n *Names) FirstSeen(incarnation uint64) time.Time { return n.usageOf(incarnation).seen }

// MissedQueries returns the number of queries on the group since the incarnation was first seen to hold blocks,
// or 0 if any query has matched it. Call it only while the incarnation holds blocks.
func (n *Names) MissedQueries(group uint32, incarnation uint64) uint64 {
	u := n.usageOf(incarnation)
	queries := n.queriesOf(group).Load()
	u.holding.CompareAndSwap(0, queries+1)
	if u.matched.Load() {
		return 0
	}
	return queries + 1 - u.holding.Load()
}

// Prune drops the counters of incarnations and groups that are no longer in the view. It keeps those that are
// newer than the view, because queries with a newer view already update them.
func (n *Names) Prune(v *catalog.View) {
	incarnations := map[uint64]bool{}
	for _, w := range v.Workers() {
		for _, r := range w.Ranks {
			incarnations[r.Life] = true
		}
	}
	n.incarnations.Range(func(incarnation, _ any) bool {
		if l := incarnation.(uint64); l <= v.Index && !incarnations[l] {
			n.incarnations.Delete(incarnation)
		}
		return true
	})
	var newest uint32
	for _, g := range v.Groups() {
		newest = max(newest, g.ID)
	}
	n.queries.Range(func(id, _ any) bool {
		if _, ok := v.GroupByID(id.(uint32)); !ok && id.(uint32) < newest {
			n.queries.Delete(id)
		}
		return true
	})
}
