package score

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/internal/wire"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Place is a rank's position in response order: by worker, then by rank.
type Place int32

// nowhere is the place of a slot that is unassigned or not credited.
const nowhere Place = -1

// Worker is a worker of a Roster.
type Worker struct {
	Instance   string
	Key        []byte // Instance as a JSON key, with the colon
	First, End Place  // of its ranks
}

// Rank is a rank of a Roster.
type Rank struct {
	Number uint32
	worker int32 // index in Roster.Workers
}

// holder is the incarnation that has a rank's slot.
type holder struct {
	slot  indexer.Slot
	usage *usage
}

// Roster maps the slots of one group to ranks, at one catalog index. It is immutable except for the atomic
// counters and flags. Rosters of successive views share what has not changed.
type Roster struct {
	Group   *catalog.Group
	Workers []Worker
	Ranks   []Rank // by place
	// Table returns the ranks by place.
	Table func() *api.RankTable

	index   uint64         // of the catalog
	places  []Place        // by slot
	holders []holder       // by place
	matched []atomic.Bool  // by place: usage.matched is known to be set
	queries *atomic.Uint64 // the group's queries without top_k or candidates

	// These follow the standings of the ranks.
	settled    []uint64       // by place: the lowest pin at which the rank is credited without a mark, or a value below
	uncredited []indexer.Slot // dead or joining
	unindexed  []Place        // see catalog.Unindexed; at most one more than a response lists
}

// Values of Roster.settled that no pin reaches.
const (
	neverCredited uint64 = math.MaxUint64 - iota // the rank is dead or joining
	neverIndexed
	alwaysMarked
)

// newRoster passes over all workers of the view. If that lacks the group, the roster is empty.
func (n *Names) newRoster(v *catalog.View, g *catalog.Group) *Roster {
	slots := int(g.NumSlots())
	r := &Roster{
		Group:   g,
		Ranks:   make([]Rank, 0, slots),
		index:   v.Index,
		places:  slices.Repeat([]Place{nowhere}, slots),
		holders: make([]holder, 0, slots),
		settled: make([]uint64, 0, slots),
		queries: n.queriesOf(g.ID),
	}
	var keys []byte // adjacent, because responses copy them in order
	for _, w := range v.Workers() {
		if w.Group.ID != g.ID {
			continue
		}
		start := len(keys)
		keys = append(wire.AppendString(keys, w.Instance), ':')
		first := Place(len(r.Ranks))
		r.Workers = append(r.Workers, Worker{w.Instance, slices.Clip(keys[start:]), first, first + Place(len(w.Ranks))})
		for i := range w.Ranks {
			rank := &w.Ranks[i]
			r.addRank(rank, n.usageOf(rank.Life))
		}
	}
	r.matched = make([]atomic.Bool, len(r.Ranks))
	r.Table = sync.OnceValue(r.newTable)
	r.listExceptions()
	return r
}

// addRank appends a rank of the last worker.
func (r *Roster) addRank(rank *catalog.Rank, u *usage) {
	r.places[rank.Slot] = Place(len(r.Ranks))
	r.Ranks = append(r.Ranks, Rank{Number: rank.Rank, worker: int32(len(r.Workers) - 1)})
	r.holders = append(r.holders, holder{slot: indexer.Slot(rank.Slot), usage: u})
	r.settled = append(r.settled, settledAt(r.Group, rank))
}

// derive returns the roster of the group in another view, or nil if that has other incarnations. A failover makes
// hundreds of views, in which only the standings change.
func (r *Roster) derive(v *catalog.View, g *catalog.Group) *Roster {
	next := *r
	next.Group = g
	next.index = v.Index
	changed := false
	for slot := range g.ChangedSlots(r.Group) {
		now := g.Rank(slot)
		before := r.Group.Rank(slot)
		if now == nil || before == nil || now.Life != before.Life {
			return nil
		}
		settled := settledAt(g, now)
		if settled == r.settled[r.places[slot]] {
			continue
		}
		if !changed {
			next.settled = slices.Clone(r.settled)
			changed = true
		}
		next.settled[r.places[slot]] = settled
	}
	if changed {
		next.listExceptions()
	}
	return &next
}

func settledAt(g *catalog.Group, rank *catalog.Rank) uint64 {
	switch {
	case rank.Standing == catalog.Current:
		return max(rank.Life, rank.StandingSince)
	case rank.Standing == catalog.Dead || g.Joining(rank.Slot):
		return neverCredited
	case rank.Standing == catalog.Unindexed:
		return neverIndexed
	}
	return alwaysMarked
}

// listExceptions sets uncredited and unindexed.
func (r *Roster) listExceptions() {
	r.uncredited = nil
	r.unindexed = nil
	for p, settled := range r.settled {
		if settled == neverCredited {
			r.uncredited = append(r.uncredited, r.holders[p].slot)
		}
		if settled == neverIndexed && len(r.unindexed) <= maxBehind {
			r.unindexed = append(r.unindexed, Place(p))
		}
	}
}

func (r *Roster) rankAt(p Place) *catalog.Rank { return r.Group.Rank(uint32(r.holders[p].slot)) }

func (r *Roster) placeOf(slot indexer.Slot) Place {
	if int(slot) >= len(r.places) {
		return nowhere
	}
	return r.places[slot]
}

func (r *Roster) workerAt(p Place) *Worker { return &r.Workers[r.Ranks[p].worker] }

// noteMatch records that a query found a block of a rank. Under a shared prefix every query does
// so for every rank, and following each pointer would cost a cache miss.
func (r *Roster) noteMatch(p Place) {
	if !r.matched[p].Load() {
		r.holders[p].usage.matched.Store(true)
		r.matched[p].Store(true)
	}
}

func (r *Roster) newTable() *api.RankTable {
	ranks := make([]api.RankID, len(r.Ranks))
	for p, rank := range r.Ranks {
		ranks[p] = api.RankID{Instance: api.ID(r.Workers[rank.worker].Instance), Rank: rank.Number}
	}
	return api.NewRankTable(ranks)
}
