package translate

import (
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// Group is a tracked cache group of a hybrid model: a sliding-window or Mamba group, or a further full-attention group.
// The engine can resume a prompt at a block only if every group holds its part of that prefix.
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
	// unplacedBytes and forkBytes estimate the memory of such a hash and of a fork.
	unplacedBytes = 32
	forkBytes     = 80
)

// hybrid tracks which blocks each Group holds, and derives the checkpoints from that. A checkpoint is a block at which
// every group holds its whole window, so that the engine can resume there. Checkpoints are claimed as tiers of their
// own (checkpointOf), below indexer.HybridAnchor, where queries read them.
//
// The groups use the same hashes as the full-attention group, whose stores determine the positions. An event only
// changes a count in a cell (cells.go) and marks its node (nodes.go). End then recomputes the marked nodes
// (checkpoints.go).
type hybrid struct {
	groups  []Group        // in the order in which they were added
	records []encodedCount // by column: the encoded record of a cell, without its count
	spans   bool           // some group has larger blocks, and carries its streak into blocks that it does not hold
	// pathOnly is set if there is no full-attention group. The device tier then holds a block only while some
	// group holds that block or one of its descendants.
	pathOnly bool
	// inherited is set while the groups are known only from inherited records, which omit any group that holds nothing.
	// No new checkpoint is claimed until a batch has named the groups again.
	inherited bool

	blocks       *blockMap // the translator's; its annexes have the cell lists of mapped hashes
	forks        forkTable
	cells        cellTable
	unplaced     map[uint64]cellList // the cell lists of the hashes that are not mapped
	peakUnplaced int                 // see shrunk
	held         [2]int              // number of cells and pieces with a non-zero count, for the device and host tiers

	pieces     map[pieceKey][]*piece // a piece has one entry for each block that it is part of
	placed     int                   // number of these entries
	piecesOf   map[uint64][]*piece   // the same entries by block, in no order
	unfinished map[pieceKey][]uint64 // the pieces that end a store inside a block, by the last of them

	// The work for the end of the batch.
	dirty     []node   // the queued nodes, as they were then; see requeued. In a batch, this is Scratch.dirty.
	unmapped  []uint64 // hashes that left their last tier
	lostChild []uint64 // their parents, if pathOnly is set
	postponed []uint64 // hashes to refresh again in the next batch

	offsets []bool // buffer of heldPieces
}

// checkpointOf maps the device and host tiers to the tiers that represent their checkpoints.
var checkpointOf = [2]indexer.Tier{indexer.DeviceCheckpoint, indexer.HostCheckpoint}

// residentTiers are the tiers of a hybrid slot that hold blocks.
const residentTiers indexer.TierMask = 1<<indexer.Device | 1<<indexer.Host

func (t *Translator) newHybrid() *hybrid {
	y := &hybrid{blocks: &t.blocks, cells: cellTable{mem: t.cfg.Memory}}
	y.reset()
	t.blocks.useAnnexes()
	return y
}

// reset forgets all hashes and releases their memory. The caller must leave no block mapped.
func (y *hybrid) reset() {
	if y == nil {
		return
	}
	y.cells.reset()
	y.forks = newForkTable()
	y.unplaced = map[uint64]cellList{}
	y.held = [2]int{}
	y.dirty = nil
	for _, pieces := range y.piecesOf { // the pieces keep their places until the end of the batch
		for _, p := range pieces {
			p.count = [2]uint8{}
		}
	}
}

// heapBytes estimates the part of bytes that is outside Config.Memory.
func (y *hybrid) heapBytes() uint64 {
	if y == nil {
		return 0
	}
	return uint64(len(y.unplaced)*unplacedBytes + len(y.forks.byChild)*forkBytes + y.placed*pieceBytes + len(y.piecesOf)*hashBytes)
}

func (y *hybrid) bytes() uint64 {
	if y == nil {
		return 0
	}
	return y.heapBytes() + y.cells.bytes()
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
	t.hybrid.reset()
	t.hybrid = t.newHybrid()
	t.hybrid.pathOnly = pathOnly
}

// Untracked reports whether the previous ingest node has claimed checkpoints without regard to the group id, as an
// earlier release may have done. Those checkpoints may be wrong. Untracked must be called before the first AddGroup
// after Inherit.
func (t *Translator) Untracked(id uint16) bool {
	y := t.hybrid
	if y == nil || !y.inherited {
		return false
	}
	return y.group(id) < 0 && t.stats.Held[indexer.DeviceCheckpoint] > 0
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

// add is AddGroup without the end of the inherited state. y may be nil.
func (y *hybrid) add(g Group) bool {
	if i := y.group(g.ID); i >= 0 {
		return y.groups[i] == g
	}
	valid := g.Window > 0 && (g.Split == 0 || g.Span == 0)
	if y == nil || !valid || len(y.groups) == MaxGroups {
		return false
	}
	y.groups = append(y.groups, g)
	y.spans = y.spans || g.Span > 0
	for tier := range indexer.Tier(2) {
		y.records = append(y.records, countRecord{tier: tier, pathOnly: y.pathOnly, group: g}.encode())
	}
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
	t.stats.Removals++
	return t.changeGroup(id, tier, engines, func(n uint8) uint8 { return max(n, 1) - 1 })
}

// changeGroup applies change to the number of copies that a group holds of each hash in a tier. A hash need not be
// mapped, because a group's store can precede the store of the full-attention group. At most maxUnplaced such hashes
// are kept.
func (t *Translator) changeGroup(id uint16, tier indexer.Tier, engines []uint64, change func(uint8) uint8) (out Outcome) {
	t.mustBeOpen()
	y := t.hybrid
	g := y.group(id)
	if g < 0 || tier > indexer.Host || t.refused {
		return out
	}
	col := columnOf(g, tier)
	var ids []uint32
	for i, h := range engines {
		if i%removeBatch == 0 {
			ids = t.lookupCells(engines[i:min(i+removeBatch, len(engines))])
		}
		if y.placed > 0 {
			t.changePieces(pieceKey{h, g}, tier, change)
		}
		n := node{h, ids[i%removeBatch]}
		switch {
		case t.heir != nil && t.stateHasBatch(h):
			out.Settled++
		case y.knows(n):
			c := y.edit(n, col)
			count := change(c.count)
			if count == 0 {
				t.dropAttached(h, c)
			}
			t.setCellCount(n, c, count)
			if tier == indexer.Device && count == maxCopies {
				t.copies.markUncounted(h)
			}
		case change(0) == 0:
		case len(y.unplaced) < maxUnplaced:
			t.setCount(n, col, change(0))
		default:
			out.Uncredited++
		}
	}
	t.flushRanges()
	t.count(&out)
	return out
}

// lookupCells is lookupAll, and loads the blocks' first cells into the CPU cache, so that those misses overlap.
func (t *Translator) lookupCells(engines []uint64) (ids []uint32) {
	if t.blocks.len() == 0 {
		ids = sized(&t.scratch.ids, len(engines))
		clear(ids)
		return ids
	}
	ids = t.lookupAll(engines)
	for _, id := range ids {
		if id == 0 {
			continue
		}
		if first := t.blocks.cells(id).first(); first != 0 {
			cpucache.Prefetch(t.hybrid.cells.at(first))
		}
	}
	return ids
}

// changePieces applies change to the count of a piece, in every indexed block that the piece is part of.
func (t *Translator) changePieces(key pieceKey, tier indexer.Tier, change func(uint8) uint8) {
	for _, p := range t.hybrid.pieces[key] {
		if !t.stateHasBatch(p.block) {
			t.hybrid.setPiece(p, tier, change(p.count[tier]))
		}
	}
}

// forgetCounts sets the counts of a node and its pieces to 0 in the given tiers of every group.
func (t *Translator) forgetCounts(n node, tiers indexer.TierMask) {
	y := t.hybrid
	for c := range y.cells.all(y.list(n)) {
		if tiers.Has(c.column.tier()) {
			t.setCellCount(n, c, 0)
		}
	}
	for _, p := range y.piecesOf[n.hash] {
		for tier := range indexer.Tier(2) {
			if tiers.Has(tier) {
				y.setPiece(p, tier, 0)
			}
		}
	}
}

// inheritState restores the count of a group from an inherited record. It returns false if the record is invalid.
func (t *Translator) inheritState(h uint64, c countRecord) bool {
	y := t.inheritHybrid()
	otherMode := len(y.groups) > 0 && y.pathOnly != c.pathOnly
	if c.tier > indexer.Host || otherMode {
		return false
	}
	y.pathOnly = c.pathOnly
	if !y.add(c.group) {
		return false
	}
	g := y.group(c.group.ID)
	switch {
	case c.offset == 0:
		t.setCount(y.node(h), columnOf(g, c.tier), c.count)
	case c.offset < c.group.Split:
		y.setPiece(y.place(pieceKey{c.piece, g}, h, c.offset), c.tier, c.count)
		y.mark(y.node(h))
	default:
		return false
	}
	return true
}

// inheritHybrid makes the slot hybrid because a dump has shown that it is.
func (t *Translator) inheritHybrid() *hybrid {
	if t.hybrid == nil {
		t.hybrid = t.newHybrid()
		t.hybrid.inherited = true
	}
	return t.hybrid
}

// isCheckpoint reports whether the tier represents checkpoints in this slot. Events must not change such a tier.
func (t *Translator) isCheckpoint(tier indexer.Tier) bool {
	return t.hybrid != nil && slices.Contains(checkpointOf[:], tier)
}

// hybridOnDevice reports whether the slot is hybrid and only the device holds its blocks. A removal from the device
// then always unmaps the block, although checkpoints occupy a lower tier.
func (t *Translator) hybridOnDevice() bool {
	held := &t.stats.Held
	onHost := held[indexer.Host]+held[indexer.HostCheckpoint] > 0
	return t.hybrid != nil && !onHost && held[indexer.Device] == uint64(t.blocks.len())
}

// placeHybrid links the n blocks that mapRun has just mapped. For a root store, it sets the parent's anchor to
// HybridAnchor.
func (t *Translator) placeHybrid(at place, n int, parent *indexer.Parent) {
	if at.kind == atRoot {
		parent.Anchor = indexer.HybridAnchor
		t.hybrid.link(true, node{}, t.scratch.probes(n))
	} else {
		t.hybrid.link(false, t.hybrid.nodeAt(at.id), t.scratch.probes(n))
	}
}
