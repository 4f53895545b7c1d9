package query

import (
	"cmp"
	"math"
	"math/bits"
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
	isPool bool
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

	index   uint64          // of the catalog
	places  []Place         // by slot
	holders []holder        // by place
	matched []atomic.Uint64 // a bit for each slot: usage.matched is known to be set
	queries *atomic.Uint64  // the group's queries without top_k or candidates

	// These follow the conditions of the ranks.
	settled    []uint64       // by place: the lowest pin at which the rank is credited without a mark, or a value below
	words      []slotWord     // by slot/64
	uncredited []indexer.Slot // dead or joining
	// missing has the ranks that every response names, at most one more than it lists.
	missing []Place
	doubted []catalog.Doubts              // by place
	doubts  *Doubts                       // of doubted; nil = none
	merged  *atomic.Pointer[mergedDoubts] // the latest result of doubtsWith
}

// Values of Roster.settled that no pin reaches.
const (
	neverCredited uint64 = math.MaxUint64 - iota // the rank is dead or joining
	neverIndexed                                 // see catalog.Unindexed
	reloading                                    // a pool, which may lack any block
	alwaysMarked
)

// slotWord has a bit for each of 64 slots, so that a query can credit them together.
type slotWord struct {
	live     uint64 // the slot has a place
	credited uint64 // its rank is neither dead nor joining
	marked   uint64 // crediting it marks the response
	newest   uint64 // the last index at which one of the credited ranks began or changed its condition
}

// creditedAt returns slots that are credited at a pin. If one has changed since, all are checked one by one.
func (w slotWord) creditedAt(pin uint64) uint64 {
	if w.newest > pin {
		return 0
	}
	return w.credited
}

// describeWord derives a slotWord from places and settled.
func (r *Roster) describeWord(i int) (w slotWord) {
	for bit, p := range r.places[64*i : min(64*i+64, len(r.places))] {
		if p == nowhere {
			continue
		}
		w.live |= 1 << bit
		if r.settled[p] == neverCredited {
			continue
		}
		rank := r.rankAt(p)
		w.credited |= 1 << bit
		w.newest = max(w.newest, rank.Incarnation, rank.ConditionSince)
		if rank.Condition != catalog.Current {
			w.marked |= 1 << bit
		}
	}
	return w
}

// deriveWords sets words from those of another roster, and the slots that differ in ascending order.
func (r *Roster) deriveWords(old []slotWord, changed []uint32) {
	r.words = make([]slotWord, (len(r.places)+63)/64)
	copy(r.words, old)
	done := -1
	for _, slot := range changed {
		if i := int(slot / 64); i != done && i < len(r.words) {
			r.words[i] = r.describeWord(i)
			done = i
		}
	}
}

// emptyRoster returns a roster with room for all ranks of a group. The caller adds the workers in order, and calls finish.
func (n *Names) emptyRoster(v *catalog.View, g *catalog.Group, workers int) *Roster {
	slots := g.NumSlots()
	return &Roster{
		Group:   g,
		Workers: make([]Worker, 0, workers),
		Ranks:   make([]Rank, 0, slots),
		index:   v.Index,
		places:  slices.Repeat([]Place{nowhere}, slots),
		holders: make([]holder, 0, slots),
		matched: make([]atomic.Uint64, (slots+63)/64),
		settled: make([]uint64, 0, slots),
		doubted: make([]catalog.Doubts, 0, slots),
		merged:  new(atomic.Pointer[mergedDoubts]),
		queries: &n.group(g.ID, v.Index).queries,
	}
}

func (r *Roster) finish() {
	r.Table = sync.OnceValue(r.newTable)
	r.listExceptions()
	r.doubts = newDoubts(r.Workers, r.doubted)
}

// newRoster passes over all workers of the view. If that lacks the group, the roster is empty.
func (n *Names) newRoster(v *catalog.View, g *catalog.Group) *Roster {
	r := n.emptyRoster(v, g, 0)
	var keys []byte
	for _, w := range v.Workers() {
		if w.Group.ID == g.ID {
			keys = n.addWorker(r, w, keys)
		}
	}
	for i := range (len(r.places) + 63) / 64 {
		r.words = append(r.words, r.describeWord(i))
	}
	r.finish()
	return r
}

// addWorker appends a worker to a roster, and its key to keys. Those are adjacent, because responses copy them in order.
func (n *Names) addWorker(r *Roster, w catalog.Worker, keys []byte) []byte {
	start := len(keys)
	keys = append(wire.AppendString(keys, w.Name), ':')
	first := Place(len(r.Ranks))
	for i := range w.Ranks {
		rank := &w.Ranks[i]
		r.places[rank.Slot] = Place(len(r.Ranks))
		r.Ranks = append(r.Ranks, Rank{Number: rank.Rank, worker: int32(len(r.Workers)), isPool: rank.IsPool()})
		r.holders = append(r.holders, holder{slot: indexer.Slot(rank.Slot), usage: n.usageOf(r.Group.ID, rank)})
		r.settled = append(r.settled, settledAt(r.Group, rank))
		r.doubted = append(r.doubted, r.Group.Doubts(rank))
	}
	r.Workers = append(r.Workers, Worker{w.Name, slices.Clip(keys[start:]), first, Place(len(r.Ranks))})
	return keys
}

// copyWorkers appends old.Workers[first:end] with their ranks.
func (r *Roster) copyWorkers(old *Roster, first, end int) {
	if first == end {
		return
	}
	from, to := old.Workers[first].First, old.Workers[end-1].End
	placeShift := Place(len(r.Ranks)) - from
	workerShift := len(r.Workers) - first
	r.Workers = append(r.Workers, old.Workers[first:end]...)
	r.Ranks = append(r.Ranks, old.Ranks[from:to]...)
	r.holders = append(r.holders, old.holders[from:to]...)
	r.settled = append(r.settled, old.settled[from:to]...)
	r.doubted = append(r.doubted, old.doubted[from:to]...)
	for i := first + workerShift; i < len(r.Workers); i++ {
		r.Workers[i].First += placeShift
		r.Workers[i].End += placeShift
	}
	for p := from + placeShift; int(p) < len(r.Ranks); p++ {
		r.Ranks[p].worker += int32(workerShift)
		r.places[r.holders[p].slot] = p
	}
}

// derive returns the roster of the group in another view. It looks up only the workers that have changed.
func (n *Names) derive(old *Roster, v *catalog.View, g *catalog.Group) *Roster {
	changed := slices.Collect(g.ChangedSlots(old.Group))
	if slices.ContainsFunc(changed, func(slot uint32) bool { return incarnationOf(g, slot) != incarnationOf(old.Group, slot) }) {
		return n.withWorkers(old, v, g, changed)
	}
	return old.withConditions(v, g, changed)
}

func incarnationOf(g *catalog.Group, slot uint32) uint64 {
	h, _ := g.Holder(slot)
	return h.Incarnation
}

// withWorkers replaces the workers that have or had one of the changed slots, and copies the others.
func (n *Names) withWorkers(old *Roster, v *catalog.View, g *catalog.Group, changed []uint32) *Roster {
	var instances []string
	for _, slot := range changed {
		for _, rank := range [...]*catalog.Rank{old.Group.Rank(slot), g.Rank(slot)} {
			if rank != nil {
				instances = append(instances, rank.Worker)
			}
		}
	}
	slices.Sort(instances)
	instances = slices.Compact(instances)

	r := n.emptyRoster(v, g, len(old.Workers)+len(instances))
	var keys []byte
	next := 0 // in old.Workers
	for _, instance := range instances {
		at, found := old.findWorker(instance)
		r.copyWorkers(old, next, at)
		next = at
		if found {
			next++
		}
		if w, ok := v.Worker(instance); ok && w.Group.ID == g.ID {
			keys = n.addWorker(r, w, keys)
		}
	}
	r.copyWorkers(old, next, len(old.Workers))
	for i := range min(len(r.matched), len(old.matched)) {
		r.matched[i].Store(old.matched[i].Load())
	}
	for _, slot := range changed {
		if int(slot) < len(r.places) {
			r.matched[slot/64].And(^(uint64(1) << (slot % 64)))
		}
	}
	r.deriveWords(old.words, changed)
	r.finish()
	return r
}

// withConditions shares all but the conditions and doubts. A failover makes hundreds of views, in which nothing else changes.
func (r *Roster) withConditions(v *catalog.View, g *catalog.Group, changed []uint32) *Roster {
	next := *r
	next.Group = g
	next.index = v.Index
	cloned := false
	for _, slot := range changed {
		settled := settledAt(g, g.Rank(slot))
		if settled == r.settled[r.places[slot]] {
			continue
		}
		if !cloned {
			next.settled = slices.Clone(r.settled)
			cloned = true
		}
		next.settled[r.places[slot]] = settled
	}
	if cloned {
		next.listExceptions()
	}
	next.deriveWords(r.words, changed)
	next.deriveDoubts(changed)
	return &next
}

// deriveDoubts updates the doubts of some slots, in a copy of a roster.
func (r *Roster) deriveDoubts(changed []uint32) {
	r.merged = new(atomic.Pointer[mergedDoubts])
	doubtsOf := func(slot uint32) catalog.Doubts { return r.Group.Doubts(r.Group.Rank(slot)) }
	if !slices.ContainsFunc(changed, func(slot uint32) bool { return doubtsOf(slot) != r.doubted[r.places[slot]] }) {
		return
	}
	r.doubted = slices.Clone(r.doubted)
	for _, slot := range changed {
		r.doubted[r.places[slot]] = doubtsOf(slot)
	}
	r.doubts = newDoubts(r.Workers, r.doubted)
}

func settledAt(g *catalog.Group, rank *catalog.Rank) uint64 {
	switch {
	case rank.Condition == catalog.Current:
		return max(rank.Incarnation, rank.ConditionSince)
	case rank.Condition == catalog.Dead || g.Joining(rank.Slot):
		return neverCredited
	case rank.Condition == catalog.Unindexed:
		return neverIndexed
	case rank.Condition == catalog.Gap && rank.MayBeReloaded():
		return reloading
	}
	return alwaysMarked
}

// listExceptions sets uncredited and missing.
func (r *Roster) listExceptions() {
	r.uncredited = nil
	r.missing = nil
	for p, settled := range r.settled {
		if settled == neverCredited {
			r.uncredited = append(r.uncredited, r.holders[p].slot)
		}
		if (settled == neverIndexed || settled == reloading) && len(r.missing) <= maxBehind {
			r.missing = append(r.missing, Place(p))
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

// findWorker returns the position in Workers that a name has, or would have.
func (r *Roster) findWorker(instance string) (at int, found bool) {
	return slices.BinarySearchFunc(r.Workers, instance, func(w Worker, name string) int { return cmp.Compare(w.Instance, name) })
}

func (r *Roster) workerAt(p Place) *Worker { return &r.Workers[r.Ranks[p].worker] }

// noteMatches records that a query found blocks of some of the slots from 64*i on. Under a shared prefix every query does
// so for every rank, and following each pointer would cost a cache miss.
func (r *Roster) noteMatches(i int, slots uint64) {
	for fresh := slots &^ r.matched[i].Load(); fresh != 0; fresh &= fresh - 1 {
		r.holders[r.places[64*i+bits.TrailingZeros64(fresh)]].usage.matched.Store(true)
		r.matched[i].Or(fresh & -fresh)
	}
}

func (r *Roster) newTable() *api.RankTable {
	ranks := make([]api.RankID, len(r.Ranks))
	for p, rank := range r.Ranks {
		ranks[p] = api.RankID{Instance: api.ID(r.Workers[rank.worker].Instance), Rank: rank.Number}
	}
	return api.NewRankTable(ranks)
}
