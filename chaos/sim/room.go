package sim

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// room is the memory limit of indexes, in blocks. Readers are asked for room and drop what
// they choose (rule N8). Nobody says which blocks, so from the first time that an index has
// asked, answers have no lower bound; at the end it is seen that all owners have dropped the same.
type room struct {
	limit atomic.Uint64 // 0 = none
	asked atomic.Int64  // how often an index was found above it
}

// limited is an index with a memory limit.
type limited struct {
	indexer.Index
	room *room
}

// Stats implements indexer.Index.
func (x limited) Stats() indexer.Stats {
	s := x.Index.Stats()
	held := uint64(0)
	for _, n := range s.Held {
		held += n
	}
	if limit := x.room.limit.Load(); limit > 0 && held > limit {
		x.room.asked.Add(1)
		s.WantShed = held - limit
	}
	return s
}

// bounded reports whether the index of a process has a limit: that of every other one.
func (w *world) bounded(p *process) bool { return w.cfg.Room > 0 && p.boot%2 == 1 }

// giveRoom ends the limit, sees that all owners have the same, and has the engines tell
// everything anew.
func (w *world) giveRoom() {
	w.room.limit.Store(0)
	for _, e := range w.engines {
		e.random(w.rng)
		e.send()
		e.mark = nil // what it waits for may have been dropped
	}
	problem := w.awaitAll(quietFor, func() string {
		w.revive()
		w.enrol()
		v := w.view()
		if v == nil {
			return "nobody has a view"
		}
		if s := w.unsettled(v); s != "" {
			return s
		}
		for _, e := range w.engines {
			if s := w.unread(v, e); s != "" {
				return s
			}
		}
		return w.disagreement(v)
	})
	if problem != "" {
		w.fail("%v after the memory limit ended: %s", quietFor, problem)
	}
	for _, e := range w.engines {
		w.counts.Shed += w.shedOf(e)
		e.restart()
	}
}

// shedOf counts the blocks of an engine that its readers have dropped for good.
func (w *world) shedOf(e *engine) (missing int) {
	v := w.view()
	l, ok := lifeIn(v, e.id)
	if !ok {
		return 0
	}
	missing = len(e.said.Claims(e.id))
	for p := range v.Owners {
		owners := ownersOf(v, l, uint32(p))
		for _, n := range w.up() {
			if len(owners) > 0 && n.name == owners[0].Name {
				held, _ := n.copyOf(l.group, l.slot, uint32(p))
				missing -= len(held)
			}
		}
	}
	return max(0, missing)
}

// disagreement says which owners hold different blocks, or some that the engine does not.
func (w *world) disagreement(v *state.View) string {
	for _, e := range w.engines {
		l, _ := lifeIn(v, e.id)
		said := map[uint64]model.Claim{}
		for _, c := range e.claims() {
			said[c.Engine] = c
		}
		for p := range v.Owners {
			owners := ownersOf(v, l, uint32(p))
			var first map[uint64]model.Claim
			for i, o := range owners {
				n := w.up()[slices.IndexFunc(w.up(), func(n *node) bool { return n.name == o.Name })]
				got, err := n.copyOf(l.group, l.slot, uint32(p))
				if err != nil {
					return fmt.Sprintf("dump at %s: %v", n.name, err)
				}
				if i == 0 {
					first = got
				}
				if d := difference(first, got); d != "" {
					return fmt.Sprintf("copies of engine %s in partition %d at %s and %s differ: %s", e.id, p, owners[0].Name, o.Name, d)
				}
			}
			for h, c := range first {
				if s, ok := said[h]; !ok || c.Tiers&^s.Tiers != 0 || !slices.Equal(c.Path, s.Path) {
					return fmt.Sprintf("block %x at depth %d is held in partition %d, but not by engine %s", h, len(c.Path), p, e.id)
				}
			}
		}
	}
	return ""
}
