package mockengine

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/transport/engine"
)

// windowGroup is the sliding-window cache group of a hybrid model. Like vLLM's, it keeps
// only the last window of each prompt. It evicts the oldest block first.
type windowGroup struct {
	need     int // consecutive blocks that a hit needs; 0 = the model has no such group
	capacity int
	held     map[uint64]bool // by path key
	order    []evictedBlock  // oldest first
}

// windowGroupID is its group_idx. The full-attention group has 0.
const windowGroupID = 1

func newWindowGroup(cfg *Config) windowGroup {
	if cfg.Window == 0 {
		return windowGroup{}
	}
	return windowGroup{need: max(1, (cfg.Window+cfg.BlockSize-2)/cfg.BlockSize), capacity: cfg.Capacity, held: map[uint64]bool{}}
}

// hit returns the longest prefix of keys whose last window is held.
func (w *windowGroup) hit(keys []uint64) (n int) {
	if w.need == 0 {
		return len(keys)
	}
	streak := w.need
	for i, k := range keys {
		if streak++; !w.held[k] {
			streak = 0
		}
		if streak >= w.need {
			n = i + 1
		}
	}
	return n
}

// emitWindow follows a device store of blocks from..to-1 with the window group's events.
func (s *scheduler) emitWindow(t *task, from, to int, store engine.Event) {
	w := &s.window
	store.Group, store.SpecKind, store.SlidingWindow, store.Hashes = windowGroupID, engine.SpecOther, uint32(s.cfg.Window), nil
	for i := max(from, t.promptBlocks-w.need); i < min(to, t.promptBlocks); i++ {
		if !w.held[t.keys[i]] {
			w.held[t.keys[i]] = true
			w.order = append(w.order, evictedBlock{key: t.keys[i], engine: t.engines[i]})
			store.Hashes = append(store.Hashes, t.engines[i])
		}
	}
	s.out.events = append(s.out.events, store)
	var gone []uint64
	for ; len(w.order) > w.capacity; w.order = w.order[1:] {
		delete(w.held, w.order[0].key)
		gone = append(gone, w.order[0].engine)
	}
	if gone != nil {
		s.out.events = append(s.out.events, engine.Event{Kind: engine.Removed, Tier: indexer.Device, Hashes: gone, Group: windowGroupID})
	}
}
