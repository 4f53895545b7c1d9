package translate

import (
	"cmp"
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Group is a sliding-window or Mamba cache group, or a further full-attention group.
type Group struct {
	ID uint16
	// Window is the number of its own consecutive blocks that the group must hold before a position
	// from which the engine resumes: 1 for Mamba.
	Window uint32
	// Split is the number of the group's blocks in one indexed block, if they are smaller, and Span the number
	// of indexed blocks in one of the group's, if they are larger. Otherwise they are 0. See PlacePieces.
	Split, Span uint16
}

// WholePrefix is the window of a group that must hold every block from the root on.
const WholePrefix = math.MaxUint32

const (
	// MaxGroups bounds the sliding-window and Mamba groups of one slot.
	MaxGroups = 64
	// maxUnplaced limits the hashes that these groups hold but that are not mapped.
	maxUnplaced = 1 << 18
	// nodeBytes and stateBytes estimate the memory of a node and of its state in one group.
	nodeBytes, stateBytes = 152, 16
)

// hybrid tracks which blocks the sliding-window and Mamba groups hold. From that it derives the checkpoints,
// the blocks at which the engine can resume, which queries read (indexer.HybridAnchor). The groups use the
// same hashes as the full-attention group, whose stores determine the positions.
type hybrid struct {
	groups []Group // in the order in which they were added
	// pathOnly is set if there is no full-attention group. The device tier then holds a block only while some
	// group holds that block or one of its descendants.
	pathOnly bool
	// inherited is set while the groups come only from ledger records, which omit groups that hold nothing. No
	// checkpoint is claimed until a batch has named the groups again.
	inherited  bool
	nodes      map[uint64]*node      // every hash that is mapped, held by a group or has children
	held       [2]int                // number of states with a non-zero count, for the device and host tiers
	pieces     map[pieceKey][]*piece // a piece has one entry for each block that it is part of
	unfinished map[pieceKey][]uint64 // the pieces that end a store inside a block, by the last of them
	placed     int                   // number of these entries
	dirty      []*node               // nodes to refresh at the end of the batch
	offsets    []bool                // buffer of heldPieces
	visited    []*node               // buffer of refreshCheckpoints
}

// node is one engine hash in the tree of a hybrid slot.
type node struct {
	hash                      uint64
	parent, child, prev, next *node      // child is the first child; prev and next are siblings
	groups                    [][2]state // by group index, then device or host tier; missing groups hold nothing
	pieces                    []*piece   // of all groups, in no order
	depth                     uint32     // distance from the root, used to order the refresh; 0 = not linked
	dirty                     bool       // the node is in hybrid.dirty
}

// state is what one group holds of one node in one tier.
type state struct {
	count uint8 // copies held
	// offset is set inside a larger block of the group. It counts the indexed blocks since the previous one ended.
	offset uint16
	// streak is the number of the group's consecutive held blocks that end here, or offset blocks earlier, at
	// most the window. A streak that reaches back to the root counts as a whole window.
	streak uint32
}

// checkpointOf maps the device and host tiers to the tiers that represent their checkpoints.
var checkpointOf = [2]indexer.Tier{indexer.DeviceCheckpoint, indexer.HostCheckpoint}

func (y *hybrid) bytes() uint64 {
	if y == nil {
		return 0
	}
	return uint64(len(y.nodes)*(nodeBytes+stateBytes*len(y.groups)) + y.placed*pieceBytes)
}

func (y *hybrid) node(h uint64) *node {
	n := y.nodes[h]
	if n == nil {
		n = &node{hash: h}
		y.nodes[h] = n
	}
	return n
}

func (n *node) state(group int, tier indexer.Tier) state {
	if group >= len(n.groups) {
		return state{}
	}
	return n.groups[group][tier]
}

// edit returns the state for writing.
func (n *node) edit(group int, tier indexer.Tier) *state {
	if missing := group + 1 - len(n.groups); missing > 0 {
		n.groups = append(n.groups, make([][2]state, missing)...)
	}
	return &n.groups[group][tier]
}

func (y *hybrid) setCount(n *node, group int, tier indexer.Tier, count uint8) {
	s := n.edit(group, tier)
	y.held[tier] += int(min(count, 1)) - int(min(s.count, 1))
	s.count = count
	y.mark(n)
}

func (n *node) heldIn(tier indexer.Tier) bool {
	return slices.ContainsFunc(n.groups, func(s [2]state) bool { return s[tier].count > 0 })
}

func (y *hybrid) mark(n *node) {
	if !n.dirty {
		n.dirty = true
		y.dirty = append(y.dirty, n)
	}
}

// touch marks a hash for refresh after its tiers have changed.
func (y *hybrid) touch(h uint64) {
	if y != nil && y.nodes[h] != nil {
		y.mark(y.nodes[h])
	}
}

// link inserts consecutive hashes into the tree, at the root or below a parent.
func (y *hybrid) link(root bool, parent uint64, engines []uint64) {
	var above *node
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

func (y *hybrid) unlink(n *node) {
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

// forget sets the counts of a hash and its pieces to 0 in the given tiers of every group.
func (y *hybrid) forget(h uint64, tiers indexer.TierMask) {
	if y == nil || y.nodes[h] == nil {
		return
	}
	n := y.nodes[h]
	for tier := range indexer.Tier(2) {
		if !tiers.Has(tier) {
			continue
		}
		for g := range n.groups {
			y.setCount(n, g, tier, 0)
		}
		for _, p := range n.pieces {
			y.setPiece(p, tier, 0)
		}
	}
	y.mark(n)
}

// markAll marks all nodes for refresh. It sorts them, so that frames do not depend on map order.
func (y *hybrid) markAll() {
	from := len(y.dirty)
	for _, n := range y.nodes {
		y.mark(n)
	}
	slices.SortFunc(y.dirty[from:], func(a, b *node) int { return cmp.Compare(a.hash, b.hash) })
}

// group returns the index of a group, or -1.
func (y *hybrid) group(id uint16) int {
	if y == nil {
		return -1
	}
	return slices.IndexFunc(y.groups, func(g Group) bool { return g.ID == id })
}

// Hybrid reports whether the slot has sliding-window or Mamba groups. pathOnly reports that it has no
// full-attention group.
func (t *Translator) Hybrid() (hybrid, pathOnly bool) {
	return t.hybrid != nil, t.hybrid != nil && t.hybrid.pathOnly
}

// Group returns the group with this ID, if it has been added.
func (t *Translator) Group(id uint16) (Group, bool) {
	if i := t.hybrid.group(id); i >= 0 {
		return t.hybrid.groups[i], true
	}
	return Group{}, false
}

// SetHybrid makes the slot hybrid, and must be called within a batch. With pathOnly, the slot has no
// full-attention group, and device stores only determine positions. A change of mode drops all blocks, because
// they belong below a different root. Events for the disk and external tiers are ignored from then on.
func (t *Translator) SetHybrid(pathOnly bool) {
	t.mustBeOpen()
	if t.hybrid != nil && t.hybrid.pathOnly == pathOnly {
		return
	}
	t.stats.Dropped += uint64(t.clearAll())
	t.hybrid = &hybrid{pathOnly: pathOnly, nodes: map[uint64]*node{}}
}

// Untracked reports whether the previous ingest node claimed checkpoints without regard to a group, as an
// earlier release may have. It must be called before the first AddGroup after Inherit.
func (t *Translator) Untracked(id uint16) bool {
	y := t.hybrid
	return y != nil && y.inherited && y.group(id) < 0 && t.stats.Held[indexer.DeviceCheckpoint] > 0
}

// AddGroup adds a group to a hybrid slot. From then on, a checkpoint also requires that group. AddGroup
// returns false if the window is 0, if both Split and Span are set, if the group exists with other values, or if
// the slot already has MaxGroups.
func (t *Translator) AddGroup(g Group) bool {
	if y := t.hybrid; y != nil && y.inherited {
		y.inherited = false
		y.markAll()
	}
	return t.hybrid.add(g)
}

func (y *hybrid) add(g Group) bool {
	if i := y.group(g.ID); i >= 0 {
		return y.groups[i] == g
	}
	if y == nil || g.Window == 0 || g.Split > 0 && g.Span > 0 || len(y.groups) == MaxGroups {
		return false
	}
	y.groups = append(y.groups, g)
	y.markAll()
	return true
}

// StoreGroup translates a store event of a group. It does nothing unless the group has been added.
func (t *Translator) StoreGroup(id uint16, tier indexer.Tier, engines []uint64, count Counting) Outcome {
	return t.changeGroup(id, tier, engines, func(n uint8) uint8 {
		if n == 0 || count == CountAlways && n < maxCopies {
			n++
		}
		return n
	})
}

// RemoveGroup translates a removal event of a group. It does nothing unless the group has been added.
func (t *Translator) RemoveGroup(id uint16, tier indexer.Tier, engines []uint64) Outcome {
	return t.changeGroup(id, tier, engines, func(n uint8) uint8 { return max(n, 1) - 1 })
}

func (t *Translator) changeGroup(id uint16, tier indexer.Tier, engines []uint64, change func(uint8) uint8) (out Outcome) {
	t.mustBeOpen()
	y := t.hybrid
	g := y.group(id)
	if g < 0 || tier > indexer.Host || t.refused {
		return out
	}
	for _, h := range engines {
		for _, p := range y.pieces[pieceKey{h, g}] {
			if !t.hashHasBatch(p.block.hash) {
				y.setPiece(p, tier, change(p.count[tier]))
			}
		}
		n := y.nodes[h]
		switch {
		case t.hashHasBatch(h):
			out.Settled++
		case n != nil:
			y.setCount(n, g, tier, change(n.state(g, tier).count))
			if tier == indexer.Device && n.state(g, tier).count == maxCopies {
				t.copies.markUncounted(h)
			}
		case change(0) == 0:
		case len(y.nodes)-t.blocks.len() < maxUnplaced:
			y.setCount(y.node(h), g, tier, change(0))
		default:
			out.Uncredited++
		}
	}
	t.count(&out)
	return out
}

// clearGroups applies a clear to the groups. dropped reports whether the clear removed any mapped blocks.
func (t *Translator) clearGroups(tier indexer.Tier, dropped bool) {
	y, mask := t.hybrid, tier.Mask()
	if y == nil || !dropped && !(mask.Has(indexer.Device) && y.held[indexer.Device] > 0) && !(mask.Has(indexer.Host) && y.held[indexer.Host] > 0) {
		return
	}
	y.markAll()
	for h := range y.nodes {
		if !t.hashHasBatch(h) {
			y.forget(h, mask)
		}
	}
	for _, n := range y.dirty {
		t.dropCheckpoint(n.hash, tier)
	}
	t.flushRanges()
}

// inheritState restores the count of a group from a ledger record.
func (t *Translator) inheritState(h uint64, c countRecord) bool {
	y := t.inheritHybrid()
	if c.tier > indexer.Host || len(y.groups) > 0 && y.pathOnly != c.pathOnly || !y.add(c.group) {
		return false
	}
	y.pathOnly = c.pathOnly
	n, g := y.node(h), y.group(c.group.ID)
	switch {
	case c.offset == 0:
		y.setCount(n, g, c.tier, c.count)
	case c.offset < c.group.Split:
		y.setPiece(y.place(pieceKey{c.piece, g}, n, c.offset), c.tier, c.count)
	default:
		return false
	}
	return true
}

func (t *Translator) inheritHybrid() *hybrid {
	if t.hybrid == nil {
		t.hybrid = &hybrid{inherited: true, nodes: map[uint64]*node{}}
	}
	return t.hybrid
}

// isCheckpoint reports whether the tier represents checkpoints in this slot. Events must not change such a tier.
func (t *Translator) isCheckpoint(tier indexer.Tier) bool {
	return t.hybrid != nil && slices.Contains(checkpointOf[:], tier)
}

// placeHybrid links newly mapped hashes into the tree. For a root store, it sets the parent's anchor to
// HybridAnchor.
func (t *Translator) placeHybrid(at place, engines []uint64, parent *indexer.Parent) {
	if at.kind == atRoot {
		parent.Anchor = indexer.HybridAnchor
		t.hybrid.link(true, 0, engines)
	} else {
		t.hybrid.link(false, t.blocks.key(at.id), engines)
	}
}
