package translate

import (
	"iter"
	"maps"
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// node refers to one engine hash of a hybrid slot, whether or not the hash is mapped. A node is valid until its hash is
// mapped or unmapped, or until compact moves units.
type node struct {
	hash uint64
	id   uint32 // the block; 0 = not mapped
}

func (y *hybrid) node(h uint64) node    { return node{h, y.blocks.find(h)} }
func (y *hybrid) nodeAt(id uint32) node { return node{y.blocks.key(id), id} }

// firstOf returns the node at the first of some positions of a unit.
func (y *hybrid) firstOf(u, set uint32) node {
	return y.nodeAt(u<<2 | uint32(bits.TrailingZeros32(set)))
}

// parent returns the parent of a mapped node. ok is false at the root.
func (y *hybrid) parent(n node) (_ node, ok bool) {
	if id := y.blocks.before(n.id, y.blocks.liveBits(n.id>>2)); id != 0 {
		return y.nodeAt(id), true
	}
	if f, ok := y.forks.byChild[n.hash]; ok {
		return y.node(f.parent), true
	}
	return node{}, false
}

// children yields the mapped children of a node, which need not be mapped itself.
func (y *hybrid) children(n node) iter.Seq[node] {
	return func(yield func(node) bool) {
		if n.id != 0 {
			if id := y.blocks.after(n.id, y.blocks.liveBits(n.id>>2)); id != 0 && !yield(y.nodeAt(id)) {
				return
			}
		}
		first, more := y.forks.byParent[n.hash]
		for h := first; more && yield(y.node(h)); more = h != first {
			h = y.forks.byChild[h].next
		}
	}
}

func (y *hybrid) isLeaf(n node) bool {
	for range y.children(n) {
		return false
	}
	return true
}

// isResident reports whether the device or the host holds a block.
func (m *blockMap) isResident(id uint32) bool {
	return m.unit(id >> 2)[0]>>(maskShift+id&3)&1 != 0 || m.lowerOf(id>>2)>>(id&3)&1 != 0
}

func (y *hybrid) tiers(n node) indexer.TierMask {
	if n.id == 0 {
		return 0
	}
	return y.blocks.tiers(n.id)
}

// list returns the cells of a node, which are in its annex if it is mapped, and otherwise in hybrid.unplaced.
func (y *hybrid) list(n node) cellList {
	if n.id == 0 {
		return y.unplaced[n.hash]
	}
	return *y.blocks.cells(n.id)
}

func (y *hybrid) setList(n node, l cellList) {
	if n.id != 0 {
		*y.blocks.cells(n.id) = l
	} else {
		y.setUnplaced(n.hash, l)
	}
}

func (y *hybrid) setUnplaced(h uint64, l cellList) {
	if l == 0 {
		delete(y.unplaced, h)
		return
	}
	y.unplaced[h] = l
	y.peakUnplaced = max(y.peakUnplaced, len(y.unplaced))
}

// hasState reports whether a node has cells, a checkpoint or pieces, or is queued. Most blocks have none of those,
// because only the full-attention group holds them, and so need no refresh.
func (y *hybrid) hasState(n node) bool {
	if y.list(n) != 0 || y.tiers(n)&^residentTiers != 0 {
		return true
	}
	return y.placed > 0 && len(y.piecesOf[n.hash]) > 0
}

// knows reports whether a node is mapped, has a state or has children.
func (y *hybrid) knows(n node) bool { return n.id != 0 || y.hasState(n) || !y.isLeaf(n) }

// count returns the number of copies that one group holds of a node in one tier.
func (y *hybrid) count(n node, col column) uint8 {
	if c := y.cells.find(y.list(n), col); c != nil {
		return c.count
	}
	return 0
}

// edit returns the node's cell of a column for writing, and adds that cell if needed.
func (y *hybrid) edit(n node, col column) *cell {
	list := y.list(n)
	if c := y.cells.find(list, col); c != nil {
		return c
	}
	list = y.cells.push(list, cell{column: col})
	y.setList(n, list)
	return y.cells.at(list.first())
}

func (t *Translator) setCount(n node, col column, count uint8) {
	t.setCellCount(n, t.hybrid.edit(n, col), count)
}

// setCellCount sets the number of copies in a node's cell, and queues the node for the refresh.
func (t *Translator) setCellCount(n node, c *cell, count uint8) {
	y := t.hybrid
	if c.count != count {
		if c.record != 0 {
			t.detachRecord(n, c)
		}
		y.held[c.column.tier()] += int(min(count, 1)) - int(min(c.count, 1))
		c.count = count
	}
	y.mark(n)
}

// heldIn reports whether any group holds a node in the tier.
func (y *hybrid) heldIn(n node, tier indexer.Tier) bool {
	for c := range y.cells.all(y.list(n)) {
		if c.count > 0 && c.column.tier() == tier {
			return true
		}
	}
	return false
}

// mark queues a node for the refresh at the end of the batch.
func (y *hybrid) mark(n node) {
	if list := y.list(n); list&queued == 0 {
		y.setList(n, list|queued)
		y.dirty = append(y.dirty, n)
	}
}

// requeued returns the current node for an entry of hybrid.dirty, whose block ID may be outdated. ok is false if the
// entry needs no refresh any more. A node that is unmapped while it is queued gets a further entry, so an entry with an
// ID needs no lookup unless units have moved.
func (y *hybrid) requeued(entry node) (_ node, ok bool) {
	m := y.blocks
	switch {
	case entry.id == 0 || m.annexMoved:
		return y.node(entry.hash), true
	case m.hasAnnexes(int(entry.id/chunkIDs)) && *m.cells(entry.id)&queued != 0:
		return y.nodeAt(entry.id), true
	}
	return node{}, false
}

// unmark reports whether a node was queued. Its entry stays in hybrid.dirty, where it is then skipped.
func (y *hybrid) unmark(n node) bool {
	list := y.list(n)
	if list&queued == 0 {
		return false
	}
	y.setList(n, list&^queued)
	return true
}

// touch marks a mapped node whose tiers have changed, if the change can affect a checkpoint or release a path. y may be
// nil.
func (y *hybrid) touch(n node) {
	if y == nil {
		return
	}
	if y.hasState(n) || y.pathOnly && y.isLeaf(n) {
		y.mark(n)
	}
}

// markAll queues the whole slot after a change that affects every block, such as a new group. It marks each node with a
// state, the first block of each run, and the leaves of a pathOnly slot. Frames must not depend on map order, so the
// unmapped hashes are sorted.
func (y *hybrid) markAll() {
	y.eachMapped(func(n node) {
		if y.blocks.pos(n.id) == 0 {
			y.mark(n)
		}
		y.touch(n)
	})
	others := slices.AppendSeq(slices.Collect(maps.Keys(y.unplaced)), maps.Keys(y.piecesOf))
	slices.Sort(others)
	for _, h := range others {
		y.mark(y.node(h))
	}
}

func (y *hybrid) eachMapped(visit func(node)) {
	y.blocks.eachUnit(func(u uint32) {
		for live := y.blocks.liveBits(u); live != 0; live &= live - 1 {
			visit(y.firstOf(u, live))
		}
	})
}

// compactCells moves the cells into fewer pages, once enough are free to pay for a scan of the slot.
func (y *hybrid) compactCells() {
	if y.cells.live == 0 {
		y.cells.reset()
	}
	if free := int(y.cells.made) - y.cells.live; free < y.cells.live/4+y.blocks.len()/16+int(pageCells) {
		return
	}
	old := y.cells
	y.cells = cellTable{mem: old.mem}
	move := func(n node) {
		var moved cellList
		for c := range old.all(y.list(n)) {
			moved = y.cells.push(moved, *c)
		}
		y.setList(n, moved)
	}
	y.eachMapped(move)
	for h := range y.unplaced {
		move(node{hash: h})
	}
	old.reset()
}
