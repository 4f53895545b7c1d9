package query

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// usage records whether queries match one incarnation. It feeds the never_matched and slow_replay warnings.
type usage struct {
	incarnation uint64      // immutable
	seen        time.Time   // when the router first saw the incarnation; immutable
	matched     atomic.Bool // a query has matched one of its blocks
	// holding is 1 + the group's query count when the incarnation was first seen to hold blocks, or 0 before.
	holding atomic.Uint64
}

// Names caches each group's newest roster that a query has used, and keeps the usage counters, which
// outlive views. It is safe for concurrent use.
type Names struct {
	building  sync.Mutex                    // so that concurrent queries build a roster once
	groups    sync.Map                      // group ID to *groupNames
	endpoints atomic.Pointer[pullEndpoints] // of the latest view for which a query has asked for sources
}

// groupNames is all that Names keeps of one group.
type groupNames struct {
	existedAt uint64                 // a catalog index that has the group; immutable
	roster    atomic.Pointer[Roster] // nil before the first query
	queries   atomic.Uint64          // those without top_k or candidates

	mu sync.Mutex
	// usages has each slot's latest incarnation. The number of an incarnation is no key, because the ranks that
	// restart in one Raft batch share it.
	usages map[uint32]*usage
}

// group returns the entry of a group that exists at a catalog index.
func (n *Names) group(id uint32, index uint64) *groupNames {
	g, ok := n.groups.Load(id)
	if !ok {
		g, _ = n.groups.LoadOrStore(id, &groupNames{existedAt: index, usages: map[uint32]*usage{}})
	}
	return g.(*groupNames)
}

// roster returns the roster of a group of a view.
func (n *Names) roster(v *catalog.View, g *catalog.Group) *Roster {
	latest := &n.group(g.ID, v.Index).roster
	if last := latest.Load(); last != nil && last.Group == g {
		return last
	}
	n.building.Lock()
	defer n.building.Unlock()
	var r *Roster
	last := latest.Load()
	if last != nil {
		r = n.derive(last, v, g)
	} else {
		r = n.newRoster(v, g)
		n.dropRemovedGroups(v)
	}
	if last == nil || last.index <= v.Index { // otherwise a slow query has an old view
		latest.Store(r)
	}
	return r
}

func (n *Names) usageOf(group uint32, rank *catalog.Rank) *usage {
	g := n.group(group, rank.Incarnation)
	g.mu.Lock()
	defer g.mu.Unlock()
	latest := g.usages[rank.Slot]
	if latest != nil && latest.incarnation == rank.Incarnation {
		return latest
	}
	u := &usage{incarnation: rank.Incarnation, seen: time.Now()}
	if latest == nil || latest.incarnation < rank.Incarnation { // otherwise the caller has an old view
		g.usages[rank.Slot] = u
	}
	return u
}

// FirstSeen returns when the router first saw a rank's incarnation.
func (n *Names) FirstSeen(group uint32, rank *catalog.Rank) time.Time {
	return n.usageOf(group, rank).seen
}

// MissedQueries returns the number of queries on the group since a rank's incarnation was first seen to hold blocks,
// or 0 if any query has matched it. Call it only while the incarnation holds blocks.
func (n *Names) MissedQueries(group uint32, rank *catalog.Rank) uint64 {
	u := n.usageOf(group, rank)
	queries := n.group(group, rank.Incarnation).queries.Load()
	u.holding.CompareAndSwap(0, queries+1)
	if u.matched.Load() {
		return 0
	}
	return queries + 1 - u.holding.Load()
}

// Prune drops the incarnations and groups that are no longer in the view. It keeps those that are
// newer than the view, because queries with a newer view already update them.
func (n *Names) Prune(v *catalog.View) {
	n.dropRemovedGroups(v)
	for _, g := range v.Groups() {
		n.group(g.ID, v.Index).dropEnded(g, v.Index)
	}
}

func (n *Names) dropRemovedGroups(v *catalog.View) {
	for id, g := range n.groups.Range {
		if _, ok := v.GroupByID(id.(uint32)); !ok && g.(*groupNames).existedAt <= v.Index {
			n.groups.Delete(id)
		}
	}
}

func (g *groupNames) dropEnded(current *catalog.Group, index uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.usages, func(slot uint32, u *usage) bool {
		return u.incarnation <= index && u.incarnation != incarnationOf(current, slot)
	})
}
