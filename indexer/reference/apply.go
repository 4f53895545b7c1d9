package reference

import (
	"fmt"

	"github.com/kvcluster/kvcluster/indexer"
)

// replica holds the runs of one slot in one partition. Index.mu guards it.
type replica struct {
	slot   indexer.Slot
	tree   treeKey              // the replica's group and partition
	runs   map[indexer.Run]*run // runs with at least one live name, by number
	closed bool                 // out of sync after a fault, until a frame begins with a clear of all tiers
}

// run holds the positions of one run number. Index.mu guards it.
type run struct {
	anchor       uint64             // anchor of the root that the run lies under
	mark         indexer.Mark       // from the store that began the run
	parent       *node              // the root or the position above nodes[0]
	parentEngine uint64             // engine hash of the parent name; 0 if parent is a root
	nodes        []*node            // tree node of each position
	engines      []uint64           // engine hash of each position
	tiers        []indexer.TierMask // tiers of each position's name; 0 = dead
	live         int                // number of live names
}

func (x *Index) write(f indexer.Frame) error {
	err := f.Validate()
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed {
		return fmt.Errorf("write frame: %w", indexer.ErrClosed)
	}
	if err != nil {
		x.mu.faults++
		return fmt.Errorf("write frame: %w", err)
	}
	h := f.Header()
	c := x.replicaOf(h)
	var op indexer.Op
	for off := f.Next(0, &op); off != 0; off = f.Next(off, &op) {
		if op.Kind == indexer.OpClear && op.Tier == indexer.AllTiers {
			c.closed = false
		}
		if c.closed {
			x.mu.faults++
			return nil
		}
		if err := x.applyOp(c, &op); err != nil {
			x.clearAll(c)
			c.closed = true
			x.mu.faults++
			if x.onFault != nil {
				x.onFault(h, fmt.Errorf("slot %d of group %d, partition %d, batch %d: %w",
					h.Slot, h.Group, h.Partition, indexer.LastBatch(h.Sequence), err))
			}
			return nil
		}
	}
	x.mu.frames++
	return nil
}

func (x *Index) replicaOf(h indexer.Header) *replica {
	k := replicaKey{treeKey{h.Group, h.Partition}, h.Slot}
	c := x.mu.replicas[k]
	if c == nil {
		c = &replica{slot: h.Slot, tree: k.treeKey, runs: map[indexer.Run]*run{}}
		x.mu.replicas[k] = c
		of := x.mu.bySlot[slotKey{h.Group, h.Slot}]
		if of == nil {
			of = map[indexer.PartitionID]*replica{}
			x.mu.bySlot[slotKey{h.Group, h.Slot}] = of
		}
		of[h.Partition] = c
	}
	return c
}

func (x *Index) applyOp(c *replica, op *indexer.Op) error {
	switch op.Kind {
	case indexer.OpStore:
		return x.store(c, op)
	case indexer.OpClear:
		x.clear(c, op.Tier)
		return nil
	}
	for i := range op.NumRanges() {
		g := op.Range(i)
		r := c.runs[g.Run()]
		if r == nil {
			return fmt.Errorf("run %d: %w", g.Run(), indexer.ErrUnknownName)
		}
		if g.From()+g.Len() > len(r.nodes) {
			return fmt.Errorf("positions %d to %d of run %d, which has %d: %w",
				g.From(), g.From()+g.Len()-1, g.Run(), len(r.nodes), indexer.ErrUnknownName)
		}
		for pos := g.From(); pos < g.From()+g.Len(); pos++ {
			has := r.tiers[pos].Has(op.Tier)
			if r.tiers[pos] == 0 || has != (op.Kind == indexer.OpDrop) {
				return fmt.Errorf("position %d of run %d has tiers %04b, operation %d of tier %v: %w",
					pos, g.Run(), r.tiers[pos], op.Kind, op.Tier, indexer.ErrUnknownName)
			}
			if op.Kind == indexer.OpClaim {
				r.tiers[pos] |= op.Tier.Mask()
				x.add(r.nodes[pos], c.slot, op.Tier)
			} else {
				x.drop(c, r, pos, op.Tier)
			}
		}
		x.releaseIfDead(c, g.Run(), r)
	}
	return nil
}

func (x *Index) store(c *replica, op *indexer.Op) error {
	r := c.runs[op.Run]
	if op.Start == 0 {
		if r != nil {
			return fmt.Errorf("store of run %d, which has %d live names: %w", op.Run, r.live, indexer.ErrUnknownName)
		}
		r = &run{mark: op.Mark()}
		switch p := op.Parent; p.Kind {
		case indexer.ParentRoot:
			r.anchor = p.Anchor
			r.parent = x.tree(c.tree).root(p.Anchor)
		case indexer.ParentName:
			above := c.runs[p.Run]
			if above == nil || int(p.Pos) >= len(above.nodes) {
				return fmt.Errorf("parent %d of run %d: %w", p.Pos, p.Run, indexer.ErrUnknownName)
			}
			r.anchor = above.anchor
			r.parent, r.parentEngine = above.nodes[p.Pos], above.engines[p.Pos]
		}
		c.runs[op.Run] = r
	} else if r == nil || int(op.Start) != len(r.nodes) {
		return fmt.Errorf("extension of run %d at %d: %w", op.Run, op.Start, indexer.ErrUnknownName)
	}
	at := r.parent
	if len(r.nodes) > 0 {
		at = r.nodes[len(r.nodes)-1]
	}
	for i, local := range op.Locals {
		at = x.child(at, local)
		at.runs++
		x.add(at, c.slot, op.Tier)
		r.nodes = append(r.nodes, at)
		r.engines = append(r.engines, op.Engines[i])
		r.tiers = append(r.tiers, op.Tier.Mask())
		x.mu.evictions.forgetPosition(evicted{c.tree.group, c.tree.partition, c.slot, at.path})
	}
	r.live += len(op.Locals)
	x.mu.names += uint64(len(op.Locals))
	return nil
}

// drop removes tier t from the name at pos, which must have that tier.
func (x *Index) drop(c *replica, r *run, pos int, t indexer.Tier) {
	n := r.nodes[pos]
	if x.remove(n, c.slot, t) && n.tiers(c.slot) == 0 {
		x.mu.evictions.add(evicted{c.tree.group, c.tree.partition, c.slot, n.path})
	}
	if r.tiers[pos] &^= t.Mask(); r.tiers[pos] == 0 {
		r.live--
		x.mu.names--
	}
}

// releaseIfDead deletes a run that has no live names, and frees the nodes that nothing else needs.
func (x *Index) releaseIfDead(c *replica, number indexer.Run, r *run) {
	if r.live > 0 {
		return
	}
	delete(c.runs, number)
	for _, n := range r.nodes {
		n.runs--
	}
	// Releasing the last node is enough: release continues upward until it meets a node that is still in use.
	x.release(r.nodes[len(r.nodes)-1])
}

func (x *Index) clear(c *replica, tier indexer.Tier) {
	for number, r := range c.runs {
		for pos, has := range r.tiers {
			for t := range indexer.Tier(indexer.NumTiers) {
				if has.Has(t) && tier.Mask().Has(t) {
					x.drop(c, r, pos, t)
				}
			}
		}
		x.releaseIfDead(c, number, r)
	}
}

// clearAll drops all blocks of the replica.
func (x *Index) clearAll(c *replica) { x.clear(c, indexer.AllTiers) }
