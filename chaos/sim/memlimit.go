package sim

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/model"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
)

const (
	// blockBytes is what a block counts in an index. A simulated block stands for a million, so that budgets have
	// realistic sizes. Translators count their real bytes, which are negligible.
	blockBytes = 32 << 20
	// liftedBlockBytes replaces it when the limits end, because a process cannot change the limit of its index.
	liftedBlockBytes = 1 << 10
	// idleBytes is the memory of a process without blocks.
	idleBytes = 32 << 20
	// ampleBlocks is a budget that no schedule fills.
	ampleBlocks = 1 << 16
)

// memoryLimit is the state of all budgets and index limits. Ingest nodes drop blocks of their choice on request
// (rule N8) and do not report which. Scores therefore have no lower bound once a limit was exceeded. The
// final checks verify that all owners have dropped the same blocks.
type memoryLimit struct {
	lifted   atomic.Bool
	exceeded atomic.Pointer[string] // describes the first excess; nil before it
}

func (m *memoryLimit) noteExcess(p *process, bytes, limit uint64) {
	if m.exceeded.Load() == nil {
		m.exceeded.Store(new(fmt.Sprintf("%s holds %d blocks, and has room for %d", p.node.name, bytes/blockBytes, limit/blockBytes)))
	}
}

// metered is an index whose memory is proportional to its blocks.
type metered struct {
	indexer.Index
	p *process
}

// Stats implements indexer.Index.
func (x metered) Stats() indexer.Stats {
	limits := &x.p.node.w.memoryLimit
	perBlock := uint64(blockBytes)
	if limits.lifted.Load() {
		perBlock = liftedBlockBytes
	}
	s := x.Index.Stats()
	s.Reserved = 0
	for _, n := range s.Held {
		s.Reserved += n * perBlock
	}
	s.Limbo = 0
	s.Bytes = map[string]uint64{"blocks": s.Reserved}
	if limit := x.p.indexLimit(); limit > 0 && s.Reserved > limit {
		limits.noteExcess(x.p, s.Reserved, limit)
		s.WantShed = (s.Reserved - limit) / perBlock
	}
	return s
}

// indexLimit returns the memory limit of the process's index in bytes, or 0. Every second process has Config.Headroom.
func (p *process) indexLimit() uint64 { return p.boot % 2 * p.node.w.cfg.Headroom * blockBytes }

// Memory implements the Process of stream.Config. A node drops blocks above seven eighths of its budget.
func (p *process) Memory() (budget, needed uint64) {
	headroom := uint64(p.node.budget.Load()) * blockBytes
	var used uint64
	if x := p.index.Load(); x != nil {
		used = x.Stats().Reserved
	}
	if used > headroom {
		p.overfilled.Store(max(p.overfilled.Load(), used/blockBytes))
		p.node.w.memoryLimit.noteExcess(p, used, headroom)
	}
	return (idleBytes + headroom + 6) / 7 * 8, idleBytes + used
}

// Reclaim implements the Process of stream.Config. A simulated process has no garbage.
func (p *process) Reclaim() {}

func (c Config) limitsMemory() bool { return c.Headroom > 0 || len(c.Budgets) > 0 }

// checkDrops checks that all owners hold the same blocks after the limits have ended. It then restarts the
// engines, so that the final checks can compare exactly.
func (w *world) checkDrops() {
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
