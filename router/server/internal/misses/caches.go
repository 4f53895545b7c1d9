package misses

import (
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Fill describes the caches of a model's workers together.
type Fill struct {
	Blocks   uint64
	Evicting bool // an engine has removed blocks
	Partial  bool // an ingest node has not responded, so the workers may hold more
	Ranks    map[RankID]RankFill
}

// RankID names one incarnation of a rank.
type RankID struct {
	Slot        uint32
	Incarnation uint64
}

// RankFill describes one rank's cache.
type RankFill struct {
	Known  bool // its stream is active; one that moves between nodes shows no blocks for a moment
	Pool   bool
	Blocks uint64
	Resets uint64 // the clear events that its ingest node has applied
}

// wasEmptied reports whether the cache has been lost since an earlier measurement. A fall alone proves that only
// for a pool, which evicts a few percent at a time: an engine may free most of its cache for one long request.
func (f RankFill) wasEmptied(earlier RankFill) bool {
	return 2*f.Blocks < earlier.Blocks && (f.Pool || f.Resets > earlier.Resets)
}

// caches is what a keeper knows of a model's workers, apart from the queries.
type caches struct {
	capacity float64 // the blocks that they hold
	evicting bool
	hybrid   bool

	measuredAt time.Time
	atFirst    float64 // the capacity when the history began

	group  *catalog.Group
	ranks  map[RankID]RankFill // as last known
	losses []loss              // of the last maxHistory, oldest first
}

// loss is the end of some ranks' caches, by a restart, a reset or a removal.
type loss struct {
	at time.Time
	// The shares of the caches, summed over the earlier losses, and with this one.
	before, after float64
}

// setFill lowers the capacity only if all ingest nodes have responded.
func (c *caches) setFill(f Fill, now time.Time) {
	c.followRanks(f.Ranks, now)
	if blocks := float64(f.Blocks); !f.Partial || blocks > c.capacity {
		c.capacity = blocks
	}
	if c.measuredAt.IsZero() {
		c.atFirst = c.capacity
	}
	c.evicting = c.evicting || f.Evicting // a new ingest node counts from 0
	c.measuredAt = now
}

// followRanks notes the caches that were lost within an incarnation: by a reset, or by the restart of a pool's master.
func (c *caches) followRanks(ranks map[RankID]RankFill, now time.Time) {
	var held, lost uint64
	for id, fill := range ranks {
		earlier := c.ranks[id]
		held += earlier.Blocks
		switch {
		case !fill.Known:
			ranks[id] = earlier
		case fill.wasEmptied(earlier):
			lost += earlier.Blocks
		}
	}
	c.ranks = ranks
	if lost > 0 {
		c.noteLoss(float64(lost)/float64(held), now)
	}
}

// follow notes the ranks that have ended since the last call.
func (c *caches) follow(g *catalog.Group, now time.Time) {
	earlier := c.group
	c.group = g
	c.hybrid = g.Traits.Hybrid
	if earlier == nil || earlier == g {
		return
	}
	ended := 0
	for slot := range g.ChangedSlots(earlier) {
		was, live := earlier.Holder(slot)
		if is, _ := g.Holder(slot); live && is.Incarnation != was.Incarnation {
			ended++
		}
	}
	if ended == 0 {
		return
	}
	ranks := 0
	for slot := range uint32(earlier.NumSlots()) {
		if _, live := earlier.Holder(slot); live {
			ranks++
		}
	}
	c.noteLoss(float64(ended)/float64(ranks), now)
}

func (c *caches) noteLoss(share float64, now time.Time) {
	c.losses = slices.Clone(c.lossesSince(now.Add(-maxHistory)))
	sum := 0.0
	if len(c.losses) > 0 {
		sum = c.losses[len(c.losses)-1].after
	}
	c.losses = append(c.losses, loss{at: now, before: sum, after: sum + share})
}

func (c *caches) lossesSince(t time.Time) []loss {
	first, _ := slices.BinarySearchFunc(c.losses, t, func(l loss, t time.Time) int { return l.at.Compare(t) })
	return c.losses[first:]
}

// lostSince returns the share of the caches that have ended since a time.
func (c *caches) lostSince(t time.Time) float64 {
	losses := c.lossesSince(t)
	if len(losses) == 0 {
		return 0
	}
	return min(losses[len(losses)-1].after-losses[0].before, 1)
}
