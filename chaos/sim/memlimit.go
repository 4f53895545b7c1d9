package sim

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

// memoryLimit limits the size of indexes, in blocks. Ingest nodes drop blocks of their choice on request
// (rule N8) and do not report which. Scores therefore have no lower bound after the first request. The
// final checks verify that all owners have dropped the same blocks.
type memoryLimit struct {
	limit atomic.Uint64 // 0 means no limit
	asked atomic.Int64  // how often an index was found above the limit
}

// limited is an index with a memory limit.
type limited struct {
	indexer.Index
	memoryLimit *memoryLimit
}

// Stats implements indexer.Index.
func (x limited) Stats() indexer.Stats {
	s := x.Index.Stats()
	held := uint64(0)
	for _, n := range s.Held {
		held += n
	}
	if limit := x.memoryLimit.limit.Load(); limit > 0 && held > limit {
		x.memoryLimit.asked.Add(1)
		s.WantShed = held - limit
	}
	return s
}

// bounded reports whether a process's index has a memory limit. Every second process has one.
func (w *world) bounded(p *process) bool { return w.cfg.Room > 0 && p.boot%2 == 1 }

// liftMemoryLimit removes the limit and checks that all owners hold the same blocks. It then restarts the
// engines, so that the final checks can compare exactly.
func (w *world) liftMemoryLimit() {
	w.memoryLimit.limit.Store(0)
	for _, e := range w.engines {
		e.random(w.rng)
		e.send()
		e.mark = nil // its markers may have been dropped
	}
	problem := w.awaitAll(quietFor, func() string {
		w.revive()
		w.enrol()
		v := w.view()
		if v == nil {
			return "no node has a view"
		}
		if s := w.layoutProblem(v); s != "" {
			return s
		}
		for _, e := range w.engines {
			if s := w.streamProblem(v, e); s != "" {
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

// shedOf counts the blocks of an engine that the cluster has dropped permanently.
func (w *world) shedOf(e *engine) (missing int) {
	v := w.view()
	l, ok := incarnationIn(v, e.id)
	if !ok {
		return 0
	}
	missing = len(e.published.Claims(e.id))
	for p := range v.Owners {
		owners := ownersOf(v, l, uint32(p))
		for _, n := range w.up() {
			if len(owners) > 0 && n.name == owners[0].Name {
				held, _ := n.replicaOf(l.group, l.slot, uint32(p))
				missing -= len(held)
			}
		}
	}
	return max(0, missing)
}

// disagreement returns a problem if owners hold different blocks, or blocks that the engine lacks.
func (w *world) disagreement(v *state.View) string {
	for _, e := range w.engines {
		l, _ := incarnationIn(v, e.id)
		published := map[uint64]model.Claim{}
		for _, c := range e.claims() {
			published[c.Engine] = c
		}
		for p := range v.Owners {
			owners := ownersOf(v, l, uint32(p))
			var first map[uint64]model.Claim
			for i, o := range owners {
				n := w.up()[slices.IndexFunc(w.up(), func(n *node) bool { return n.name == o.Name })]
				got, err := n.replicaOf(l.group, l.slot, uint32(p))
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
				if s, ok := published[h]; !ok || c.Tiers&^s.Tiers != 0 || !slices.Equal(c.Path, s.Path) {
					return fmt.Sprintf("block %x at depth %d is held in partition %d, but not by engine %s", h, len(c.Path), p, e.id)
				}
			}
		}
	}
	return ""
}
