package reference

import (
	"maps"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

type reader struct{ index *Index }

// MatchSets implements indexer.Reader slot by slot.
func (r *reader) MatchSets(q indexer.Query, want indexer.Details, out *indexer.Sets) {
	x := r.index
	x.mu.RLock()
	defer x.mu.RUnlock()
	path := x.walk(q)
	result := Result{Details: want}
	var states []indexer.BlockState
	for s := range holders(path).All {
		states = appendHeld(states[:0], path, s)
		if len(states) < len(q.Locals) { // no figure continues beyond a block that the slot lacks in every tier
			states = append(states, indexer.BlockState{})
		}
		result.AddSlot(q.Anchor, s, states)
	}
	result.Collect(out)
}

// holders returns the slots that hold the first block of a path in any tier.
func holders(path []*node) (slots indexer.SlotSet) {
	if len(path) == 0 {
		return nil
	}
	for _, cover := range path[0].cover {
		for s := range cover {
			slots.Add(s)
		}
	}
	return slots
}

// appendHeld appends the states of the leading blocks of a path that a slot holds in any tier.
func appendHeld(dst []indexer.BlockState, path []*node, s indexer.Slot) []indexer.BlockState {
	for _, n := range path {
		tiers := n.tiers(s)
		if tiers == 0 {
			break
		}
		dst = append(dst, indexer.BlockState{Tiers: tiers})
	}
	return dst
}

// walk returns the nodes of the longest prefix of the query that is in the tree.
func (x *Index) walk(q indexer.Query) []*node {
	t := x.mu.trees[treeKey{q.Group, q.Partition}]
	if t == nil {
		return nil
	}
	at := t.roots[q.Anchor]
	if at == nil {
		return nil
	}
	var path []*node
	for _, local := range q.Locals {
		if at = at.children[local]; at == nil {
			break
		}
		path = append(path, at)
	}
	return path
}

// Depth implements indexer.Reader.
func (r *reader) Depth(q indexer.Query) int {
	x := r.index
	x.mu.RLock()
	defer x.mu.RUnlock()
	return len(x.walk(q))
}

// AppendExits implements indexer.Reader. It lists all exits every time.
func (r *reader) AppendExits(dst []uint64, q indexer.Query, _ *indexer.ExitCursor) []uint64 {
	x := r.index
	x.mu.RLock()
	defer x.mu.RUnlock()
	t := x.mu.trees[treeKey{q.Group, q.Partition}]
	if t == nil {
		return dst
	}
	at := t.roots[q.Anchor]
	for i := 0; at != nil && i < len(q.Locals); i++ {
		at = at.children[q.Locals[i]]
	}
	if at == nil {
		return dst
	}
	return append(dst, slices.Sorted(maps.Keys(at.children))...)
}

// Explain implements indexer.Reader.
func (r *reader) Explain(q indexer.Query, s indexer.Slot, dst []indexer.BlockState) []indexer.BlockState {
	x := r.index
	x.mu.RLock()
	defer x.mu.RUnlock()
	path := x.walk(q)
	key := rootPath(q.Anchor)
	for i, local := range q.Locals {
		key = key.next(local)
		var b indexer.BlockState
		if i < len(path) {
			b.Known = true
			b.Tiers = path[i].tiers(s)
		}
		b.Evicted = b.Tiers == 0 && x.mu.evictions.has(evicted{q.Group, q.Partition, s, key})
		dst = append(dst, b)
	}
	return dst
}

// Close implements indexer.Reader.
func (r *reader) Close() {}

// AppendPath implements indexer.Reader. At each step it searches the children for the local hash
// that produces the next sequence hash.
func (r *reader) AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64 {
	x := r.index
	x.mu.RLock()
	defer x.mu.RUnlock()
	t := x.mu.trees[treeKey{q.Group, q.Partition}]
	if t == nil || t.roots[q.Anchor] == nil {
		return dst
	}
	n, before, first := t.roots[q.Anchor], q.Before, q.BeginsPrompt()
	for _, want := range q.Sequence {
		var next *node
		for local, c := range n.children {
			if blockhash.NextSequence(before, local, first) == want {
				next = c
				break
			}
		}
		if next == nil {
			break
		}
		dst = append(dst, next.local)
		n, before, first = next, want, false
	}
	return dst
}
