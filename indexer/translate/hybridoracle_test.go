package translate

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// treeOracle is how release 0.7 computed checkpoints: in a tree with one heap object for every hash. It takes the
// mapped blocks and the places of pieces from the translator under test.
type treeOracle struct {
	tr       *Translator
	groups   []Group
	pathOnly bool
	nodes    map[uint64]*treeNode
	dirty    []*treeNode
}

type treeNode struct {
	hash                      uint64
	parent, child, prev, next *treeNode        // child is the first child; prev and next are siblings
	groups                    [][2]state       // by group index, then device or host tier
	tiers                     indexer.TierMask // without checkpoints
	depth                     uint32           // 0 = not linked
	dirty                     bool
}

func (y *treeOracle) node(h uint64) *treeNode {
	n := y.nodes[h]
	if n == nil {
		n = &treeNode{hash: h}
		y.nodes[h] = n
	}
	return n
}

func (n *treeNode) state(group int, tier indexer.Tier) state {
	if group >= len(n.groups) {
		return state{}
	}
	return n.groups[group][tier]
}

// edit returns the state for writing.
func (n *treeNode) edit(group int, tier indexer.Tier) *state {
	if missing := group + 1 - len(n.groups); missing > 0 {
		n.groups = append(n.groups, make([][2]state, missing)...)
	}
	return &n.groups[group][tier]
}

func (n *treeNode) heldIn(tier indexer.Tier) bool {
	return slices.ContainsFunc(n.groups, func(s [2]state) bool { return s[tier].count > 0 })
}

func (y *treeOracle) mark(n *treeNode) {
	if !n.dirty {
		n.dirty = true
		y.dirty = append(y.dirty, n)
	}
}

// link inserts consecutive hashes into the tree, at the root or below a parent.
func (y *treeOracle) link(root bool, parent uint64, engines []uint64) {
	var above *treeNode
	if !root {
		above = y.node(parent)
	}
	for _, h := range engines {
		n := y.node(h)
		y.unlink(n)
		n.parent, n.depth = above, 1
		if above != nil {
			n.depth += above.depth
			n.next = above.child
			if n.next != nil {
				n.next.prev = n
			}
			above.child = n
		}
		y.mark(n)
		above = n
	}
}

func (y *treeOracle) unlink(n *treeNode) {
	if n.prev != nil {
		n.prev.next = n.next
	} else if n.parent != nil {
		n.parent.child = n.next
	}
	if n.next != nil {
		n.next.prev = n.prev
	}
	if n.parent != nil && n.parent.child == nil {
		y.mark(n.parent)
	}
	n.parent, n.prev, n.next, n.depth = nil, nil, nil, 0
}

// nextState computes the streak of a node from that of its parent.
func (y *treeOracle) nextState(n *treeNode, g int, tier indexer.Tier) state {
	group, s := y.groups[g], state{count: n.state(g, tier).count}
	if n.depth == 0 {
		return s
	}
	above := state{streak: group.Window}
	if n.parent != nil {
		above = n.parent.state(g, tier)
	}
	atEnd := above.offset+1 >= group.Span // the group's next block ends here
	// A further full-attention group may hold a partial block, which does not end the streak.
	if s.count == 0 || !atEnd && group.Window == WholePrefix {
		if !atEnd && above.streak > 0 {
			s.offset, s.streak = above.offset+1, above.streak
		}
		return s
	}
	held := y.tr.hybrid.heldPieces(n.hash, g, tier)
	if !atEnd || held < uint32(group.Split) {
		above.streak = 0
	}
	s.streak = above.streak
	if group.Window != WholePrefix {
		s.streak += min(held, group.Window-above.streak)
	}
	return s
}

// forget sets the counts of a node to 0 in the given tiers.
func (n *treeNode) forget(tiers indexer.TierMask) {
	for tier := range indexer.Tier(2) {
		for g := range n.groups {
			if tiers.Has(tier) {
				n.groups[g][tier].count = 0
			}
		}
	}
}

// refreshAll recomputes every node, so it cannot miss one that has changed.
func (y *treeOracle) refreshAll() {
	for _, n := range y.nodes {
		y.mark(n)
	}
	for len(y.dirty) > 0 {
		n := y.dirty[0]
		y.dirty = y.dirty[1:]
		n.dirty = false
		y.refresh(n)
	}
}

func (y *treeOracle) refresh(n *treeNode) {
	if y.pathOnly && n.child == nil && !n.heldIn(indexer.Device) {
		n.tiers &^= indexer.Device.Mask()
	}
	if n.tiers == 0 {
		y.unlink(n)
	}
	changed := false
	for tier := range indexer.Tier(2) {
		for g := range y.groups {
			if s := y.nextState(n, g, tier); s != n.state(g, tier) {
				*n.edit(g, tier) = s
				changed = true
			}
		}
	}
	for c := n.child; changed && c != nil; c = c.next {
		y.mark(c)
	}
}

// tiersOf returns the tiers of a node with its checkpoints.
func (y *treeOracle) tiersOf(n *treeNode) indexer.TierMask {
	tiers := n.tiers
	for tier := range indexer.Tier(2) {
		complete := tiers.Has(tier)
		for g, group := range y.groups {
			s := n.state(g, tier)
			complete = complete && s.count > 0 && s.streak == group.Window
		}
		if complete {
			tiers |= checkpointOf[tier].Mask()
		}
	}
	return tiers
}
