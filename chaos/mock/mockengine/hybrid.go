package mockengine

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/event"
)

// stateGroup is the sliding-window or Mamba cache group of a hybrid model. Like vLLM's, it keeps
// only the blocks before a request's checkpoints. It evicts the oldest block first.
type stateGroup struct {
	need     int // consecutive blocks that a hit needs; 0 = the model has no such group
	capacity int
	held     map[uint64]bool // by path key
	order    []evictedBlock  // oldest first
}

// stateGroupID is its group_idx. The full-attention group has 0.
const stateGroupID = 1

func newStateGroup(cfg *Config) stateGroup {
	if !cfg.hybrid() {
		return stateGroup{}
	}
	return stateGroup{need: max(1, (cfg.Window+cfg.BlockSize-2)/cfg.BlockSize), capacity: cfg.Capacity, held: map[uint64]bool{}}
}

// hit returns the longest prefix of keys that ends at a checkpoint.
func (g *stateGroup) hit(keys []uint64) (n int) {
	if g.need == 0 {
		return len(keys)
	}
	streak := g.need
	for i, k := range keys {
		if streak++; !g.held[k] {
			streak = 0
		}
		if streak >= g.need {
			n = i + 1
		}
	}
	return n
}

// retains reports whether the group keeps a block that the request computes. The checkpoints are
// where the request left the cached full-attention blocks, and where the same prompt or a longer one
// can resume. A Mamba group also keeps the state after the output.
func (s *scheduler) retains(t *task, block int) bool {
	before := func(checkpoint int) bool { return block < checkpoint && block >= checkpoint-s.state.need }
	if s.cfg.Mamba && before(len(t.keys)) {
		return true
	}
	return before(t.junction) || before((t.prompt-1)/s.cfg.BlockSize) || before(t.promptBlocks)
}

// commitState stores what the group keeps of the computed blocks from..to-1.
func (s *scheduler) commitState(t *task, from, to int, decode bool) {
	g := &s.state
	if g.need == 0 || from >= to {
		return
	}
	store := s.storeEvent(t, from, to, indexer.Device)
	store.Group = stateGroupID
	store.SpecKind = event.SpecOther
	store.SlidingWindow = uint32(s.cfg.Window)
	store.Recurrent = s.cfg.Mamba
	store.Hashes = nil
	for i := from; i < to; i++ {
		if s.retains(t, i) && !g.held[t.keys[i]] {
			g.held[t.keys[i]] = true
			g.order = append(g.order, evictedBlock{key: t.keys[i], engine: t.engines[i]})
			store.Hashes = append(store.Hashes, t.engines[i])
		}
	}
	s.enqueue(store, decode)
	var gone []uint64
	for ; len(g.order) > g.capacity; g.order = g.order[1:] {
		delete(g.held, g.order[0].key)
		gone = append(gone, g.order[0].engine)
	}
	if gone != nil {
		s.enqueue(event.Event{Kind: event.Removed, Tier: indexer.Device, Hashes: gone, Group: stateGroupID}, decode)
	}
}
