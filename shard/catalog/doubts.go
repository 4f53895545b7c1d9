package catalog

import (
	"fmt"
	"math/bits"
	"strings"
)

// Doubts is a set of reasons why a rank's scores may be too low or too high. OpenDoubts in indexer/ingest
// says how they begin and end, and docs/guarantees.md describes them for users.
type Doubts uint64

// The reasons. Their bits are stored in the Raft log, so a new one goes at the end, with its row in reasons.
const (
	DoubtJoining Doubts = 1 << iota
	DoubtBehind
	DoubtDead
	DoubtEventsLost
	DoubtMissedStores
	DoubtMemoryLimit
	DoubtDegraded
	DoubtUnknownEvents
	DoubtUnusableStores
	DoubtNoRemovals
	DoubtExpired
	DoubtClearedTiers
	DoubtUntrackedGroup
	DoubtNoFullAttention
	DoubtChunkedAttention
	DoubtPartialBlocks
	DoubtUncertainCopies
	DoubtOverCapacity
	DoubtPoolName
	DoubtPoolKeys
	DoubtPoolUnresolved
	DoubtPoolEvictions
	DoubtHoles
	DoubtPoolAmbiguous
	DoubtPoolUnlisted
	DoubtAdapterReloaded
	DoubtHashOnlyChunks
	DoubtAdapterUnproved
	DoubtSilentTier
	DoubtAsleep
	endOfDoubts
)

// Direction says how a score may differ from the engine's cache.
type Direction uint8

// The directions. A reason has one or both.
const (
	TooLow Direction = 1 << iota
	TooHigh
)

// String completes "scores may be".
func (d Direction) String() string {
	switch d {
	case TooLow:
		return "too low"
	case TooHigh:
		return "too high"
	}
	return "too high or too low"
}

// Reason describes one doubt.
type Reason struct {
	Name      string // in responses
	Direction Direction
	Text      string // completes "the score may be too low, because"
	Remedy    string // what an operator does about a warning; empty if the doubt is no warning, or its cause decides
}

// NameNoFullAttention is the name of DoubtNoFullAttention, which routers look for in responses.
const NameNoFullAttention = "no_full_attention"

// Warning returns the text of a rank's warning that repeats the doubt. detail may be empty.
func (r Reason) Warning(detail string) string {
	text := fmt.Sprintf("scores may be %s, because %s", r.Direction, r.Text)
	if detail != "" {
		text += " (" + detail + ")"
	}
	if r.Remedy != "" {
		text += "; " + r.Remedy
	}
	return text
}

var reasons = map[Doubts]Reason{
	DoubtJoining:          {"joining", TooLow, "its engine's earlier events have not arrived yet", ""},
	DoubtBehind:           {"behind", TooLow | TooHigh, "its stream is disconnected, paused or fetching missed events", ""},
	DoubtDead:             {"dead", TooLow, "its engine is unreachable, so its blocks are not credited", ""},
	DoubtEventsLost:       {"events_lost", TooLow, "it was cleared after events were lost", "restart any dead nodes, or check the replay endpoint and buffer"},
	DoubtMissedStores:     {"missed_stores", TooLow, "its engine may hold blocks whose stores were missed", ""},
	DoubtMemoryLimit:      {"memory_limit", TooLow, "a full node has dropped some of its blocks", "raise the memory budget or --memory-limit"},
	DoubtDegraded:         {"degraded", TooLow | TooHigh, "events were lost, and its blocks were kept", "reset the engine's cache"},
	DoubtUnknownEvents:    {"unknown_events", TooLow | TooHigh, "events of an unknown type were skipped", "upgrade kvcluster"},
	DoubtUnusableStores:   {"unusable_stores", TooLow, "some of its stores could not be indexed", ""},
	DoubtNoRemovals:       {"no_removals", TooHigh, "one of its lower tiers announces no removals", ""},
	DoubtExpired:          {"expired", TooLow, "blocks of a tier without removals have expired in the index", ""},
	DoubtClearedTiers:     {"cleared_tiers", TooLow, "a clear named no tier, so lower tiers may have kept their blocks", ""},
	DoubtUntrackedGroup:   {"untracked_group", TooHigh, "a hit also depends on a cache group that is not tracked", ""},
	DoubtNoFullAttention:  {NameNoFullAttention, TooLow, "its model has no full attention, so its events omit block positions", ""},
	DoubtChunkedAttention: {"chunked_attention", TooLow, "its engine does not publish the size of its attention chunks", ""},
	DoubtPartialBlocks:    {"partial_blocks", TooLow, "its engine can resume inside a block", ""},
	DoubtUncertainCopies:  {"uncertain_copies", TooLow, "a second copy of a block may have been missed, or taken for a full report", ""},
	DoubtOverCapacity:     {"over_capacity", TooHigh, "the index has more of its blocks than its engine can hold", ""},
	DoubtPoolName:         {"pool_name", TooLow, "no name in the pool's keys fits the model", ""},
	DoubtPoolKeys:         {"pool_keys", TooLow, "some of the pool's keys cannot be used", ""},
	DoubtPoolUnresolved:   {"pool_unresolved", TooLow, "the pool holds blocks whose tokens are not known yet", ""},
	DoubtPoolEvictions:    {"pool_evictions", TooHigh, "the pool may have evicted blocks without announcing it", ""},
	DoubtHoles:            {"holes", TooLow, "another node took its stream over while it held blocks below an evicted one", ""},
	DoubtPoolAmbiguous:    {"pool_ambiguous", TooLow | TooHigh, "its engines' blocks do not show which of the pool's names or parts are theirs", ""},
	DoubtPoolUnlisted:     {"pool_unlisted", TooLow | TooHigh, "the master does not list the keys that may have come or gone without an event", ""},
	DoubtAdapterReloaded:  {"adapter_reloaded", TooLow, "an adapter was loaded anew, and some of its dropped blocks may be valid", ""},
	DoubtHashOnlyChunks:   {"hash_only_chunks", TooLow, "a lower tier names only the last block of each chunk", ""},
	DoubtAdapterUnproved:  {"adapter_unproved", TooHigh, "an adapter was loaded anew, and no store has shown yet that its weights are the same", ""},
	DoubtSilentTier:       {"silent_tier", TooLow, "its engine reports more cached tokens than it announces", ""},
	DoubtAsleep:           {"asleep", TooHigh, "its engine has gone to sleep, and has not announced the loss of its cache yet", ""},
}

// Each yields the set's doubts one by one. It omits those of a later release.
func (d Doubts) Each(yield func(Doubts) bool) {
	for rest := d & (endOfDoubts - 1); rest != 0; rest &= rest - 1 {
		if !yield(1 << bits.TrailingZeros64(uint64(rest))) {
			return
		}
	}
}

// Reason describes a single doubt.
func (d Doubts) Reason() Reason { return reasons[d] }

// DoubtsOf returns all doubts that have a direction.
func DoubtsOf(direction Direction) (all Doubts) {
	for d, r := range reasons {
		if r.Direction&direction != 0 {
			all |= d
		}
	}
	return all
}

// Names returns the names of the set's reasons.
func (d Doubts) Names() (names []string) {
	for one := range d.Each {
		names = append(names, one.Reason().Name)
	}
	return names
}

// String joins the names.
func (d Doubts) String() string { return strings.Join(d.Names(), ", ") }

// SetDoubts replaces the doubts that an incarnation's ingest node reports. It does nothing for another incarnation.
// A new incarnation keeps them until they are replaced, so that no view has a cleared rank without its doubt.
func (c *Catalog) SetDoubts(index uint64, worker string, rank uint32, incarnation uint64, d Doubts) error {
	w := c.workers[worker]
	if w == nil || w.ranks[rank] == nil {
		return fmt.Errorf("%w: instance %s dp_rank %d", ErrNotFound, worker, rank)
	}
	if r := w.ranks[rank]; r.Incarnation == incarnation && r.Reported != d {
		c.changedWorker(index, worker)
		r.Reported = d
	}
	return nil
}

// Doubts returns all doubts of a rank: those that its ingest node reports, and those that its registration and condition imply.
func (g *Group) Doubts(r *Rank) Doubts { return g.doubts(r, r.Reported) }

func (g *Group) doubts(r *Rank, reported Doubts) Doubts {
	if r.UntrackedGroups {
		reported |= DoubtUntrackedGroup
	}
	switch {
	case r.Condition == Current:
		return reported
	case r.Condition == Dead:
		return DoubtDead // nothing is credited, so no other reason matters
	case g.Joining(r.Slot):
		return DoubtJoining | reported&DoubtEventsLost
	case r.Condition == Untracked:
		return reported | DoubtUntrackedGroup
	case r.Condition == Unindexed:
		return reported | DoubtUnusableStores
	}
	return reported | DoubtBehind
}

// Uncommitted holds the doubts that routers report. They bypass Raft, so the catalog lacks them.
// It is immutable, so a pointer identifies its content. A nil pointer has none.
type Uncommitted struct {
	ByWorker map[string]Doubts
}

// Has reports whether u has a doubt about a worker.
func (u *Uncommitted) Has(worker string, d Doubts) bool { return u != nil && u.ByWorker[worker]&d != 0 }

// Doubts is Group.Doubts with those of the rank's worker in u.
func (u *Uncommitted) Doubts(g *Group, r *Rank) Doubts {
	if u == nil {
		return g.Doubts(r)
	}
	return g.doubts(r, r.Reported|u.ByWorker[r.Worker])
}
