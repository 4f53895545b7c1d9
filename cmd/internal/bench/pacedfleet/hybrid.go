package pacedfleet

import (
	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/encode"
)

// StateGroup is a second cache group, which makes the model hybrid. The zero value is none.
type StateGroup struct {
	// Window is the blocks that the group needs before a checkpoint. A group with 1 has Mamba state.
	Window int
	// Interval is the blocks between two checkpoints of a request. The group also holds the system prompt and markers.
	Interval int
}

// resumable returns the last checkpoint within the first blocks of a request.
func (g StateGroup) resumable(blocks int) int { return blocks - blocks%max(1, g.Interval) }

// retained returns the hashes that the group has of the spans.
func (g StateGroup) retained(spans ...span) (hashes []uint64) {
	for _, s := range spans {
		for block := s.from; block < s.to; block++ {
			if s.start == 0 || s.marker != 0 || block%g.Interval >= g.Interval-g.Window {
				hashes = append(hashes, s.hash(block))
			}
		}
	}
	return hashes
}

// withEvents returns the group's events for an update, followed by full, whose last event is the store.
func (g StateGroup) withEvents(u update, full []encode.Event) (events []encode.Event) {
	for i := range full {
		full[i].Group = 0
	}
	full[len(full)-1].SpecKind = "full_attention"
	store := full[len(full)-1]
	store.Group = 1
	store.Hashes = g.retained(u.stored)
	store.SpecKind = "mamba"
	if g.Window > 1 {
		store.SpecKind = "sliding_window"
		store.SlidingWindow = uint32(g.Window) * store.BlockSize
	}
	if removed := g.retained(u.removed...); len(removed) > 0 {
		events = append(events, encode.Event{Kind: engine.Removed, Hashes: removed, Medium: store.Medium, Group: store.Group})
	}
	return append(append(events, store), full...)
}
