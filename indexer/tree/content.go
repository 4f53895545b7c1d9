package tree

import "unsafe"

// capacityFor returns the capacity of the smallest content for n blocks.
func (l *Lane) capacityFor(n uint32) uint32 {
	if l.cfg.OmitEngines {
		return 2 * roundUp((n+1)/2)
	}
	return roundUp(n)
}

// contentUnits returns the size of a content. A unit has two words.
func (l *Lane) contentUnits(capacity uint32) uint32 {
	if l.cfg.OmitEngines {
		return capacity / 2
	}
	return capacity
}

// columns returns the local and the engine hashes of a content, without copying.
func (l *Lane) columns(content ref, capacity uint32) (locals, engines []uint64) {
	w := l.arena.words(content, 2*int(l.contentUnits(capacity)))
	return w[:capacity], w[capacity:]
}

// newChain creates a chain of the given blocks at a place, and publishes it without coverage.
func (l *Lane) newChain(at place, hash uint32, locals, engines []uint64) ref {
	n := uint32(len(locals))
	capacity := l.capacityFor(n)
	content := l.arena.alloc(l.contentUnits(capacity), forContent)
	ownLocals, ownEngines := l.columns(content, capacity)
	copy(ownLocals, locals)
	copy(ownEngines, engines)

	c := l.arena.allocChain()
	h, side := l.arena.header(c), l.arena.side(c)
	// Readers cannot reach the chain until link publishes it. The memory may have held another chain, but it was
	// reclaimed only after all readers with that ref had unpinned or lost their pin.
	store(&h[hContent], uint64(content))
	store(&h[hLength], packLength(n, capacity, l.nextVersion()))
	store(&h[hParent], packParent(at.chain, at.off, kindChain))
	store(&h[hCoverage], 0)
	for i := range numCuts {
		store(&h[hCuts+i], 0)
	}
	side[2] = 0
	store(&side[3], 0)
	l.link(c, at, hash)
	l.chains++
	l.stored += uint64(n)
	return c
}

// link adds a chain to its parent's child list and child filter, and then to the child table.
func (l *Lane) link(c ref, at place, hash uint32) {
	parent, ps, side := l.arena.header(at.chain), l.arena.side(at.chain), l.arena.side(c)
	first := ps.firstChild()
	store(&side[0], uint64(first)<<32)
	store(&side[1], 0)
	if first != 0 {
		fs := l.arena.side(first)
		store(&fs[1], pack(uint32(c), hi(fs[1])))
	}
	store(&ps[0], pack(uint32(c), hi(ps[0])))
	if at.off > ps.lastFork() {
		ps.setLast(at.off)
	}
	store(&parent[hCoverage], parent[hCoverage]|filterBit(hash))
	l.publish(c, hash)
}

// unlink removes a chain from the child table and from its parent's child list.
func (l *Lane) unlink(c ref) {
	h, side := l.arena.header(c), l.arena.side(c)
	at := place{h.parent(), h.fork()}
	l.unpublish(c, l.childHash(at.chain, at.off, *l.arena.word(h.content(), 0)))
	parent, ps := l.arena.header(at.chain), l.arena.side(at.chain)
	next, prev := side.nextSibling(), side.prevSibling()
	if prev != 0 {
		s := l.arena.side(prev)
		store(&s[0], pack(lo(s[0]), uint32(next)))
	} else {
		store(&ps[0], pack(uint32(next), hi(ps[0])))
	}
	if next != 0 {
		s := l.arena.side(next)
		store(&s[1], pack(uint32(prev), hi(s[1])))
	}
	switch {
	case ps.firstChild() == 0:
		ps.setLast(0)
		store(&parent[hCoverage], parent[hCoverage]&0xffffffff)
	case at.off > 0 && at.off == ps.lastFork():
		ps.setLast(l.highestFork(ps.firstChild(), at.off))
	}
}

// highestFork returns the highest fork among c and its following siblings. limit must be an upper bound of their
// forks. To bound the cost, it returns limit if there are more than 32 chains.
func (l *Lane) highestFork(c ref, limit uint32) uint32 {
	last := uint32(0)
	for n := 0; c != 0 && last < limit; c = l.arena.side(c).nextSibling() {
		if l.steps++; n == 32 {
			return limit
		}
		n++
		last = max(last, l.arena.header(c).fork())
	}
	return last
}

// rootOf returns the root for a tree and anchor, and creates it if needed.
func (l *Lane) rootOf(t *tree, anchor uint64) ref {
	k := t.key
	hash := l.rootHash(k.group, k.partition, anchor)
	if r := l.findRoot(k, anchor, hash); r != 0 {
		return r
	}
	c := l.arena.allocChain()
	h, side := l.arena.header(c), l.arena.side(c)
	store(&h[hContent], 0)
	store(&h[hLength], packLength(0, 0, l.nextVersion()))
	store(&h[hParent], packParent(0, 0, kindRoot))
	store(&h[hCoverage], 0)
	store(&h[hCuts], pack(k.group, k.partition))
	store(&h[hCuts+1], anchor)
	for i := 2; i < numCuts; i++ {
		store(&h[hCuts+i], 0)
	}
	for i := range side {
		store(&side[i], 0)
	}
	l.publish(c, hash)
	return c
}

// mayAppend reports whether slot s may extend the chain in place. The slot must be the only one that holds the
// whole chain, because the bit of every other full holder would have to become a cut. The chain must also have
// no trim that a pinned reader may have missed. Before it returns true, mayAppend converts the slot's bit to a
// cut.
func (l *Lane) mayAppend(c ref, h *header, s uint32) bool {
	side, length := l.arena.side(c), h.length()
	if side.trims() > 0 {
		return false
	}
	cut, entry := l.deviceCut(h, s)
	if cut < length || l.endHolders(h, side) > 1 {
		return false
	}
	if entry == nil {
		l.setCut(h, s, length, length, nil) // a bit would claim the new blocks as soon as the length grows
	}
	return true
}

// endHolders returns the number of slots that hold the whole chain. If the chain has a tally, the result also
// counts islands and lower tiers that cover the last block.
func (l *Lane) endHolders(h *header, side *sideRecord) (n uint32) {
	length := h.length()
	if l.needsTally(h, side) {
		l.makeTally(h, side)
	}
	if r := side.tally(); r != 0 {
		return l.tallyAt(r, h.capacity())[length-1]
	}
	count := func(cuts []uint64) {
		l.steps += uint64(len(cuts))
		for _, w := range cuts {
			if lo(w) == length {
				n++
			}
		}
	}
	count(h[hCuts:])
	if b := l.cover(h); b != nil {
		count(unsafe.Slice(b.cut(0), b.count()))
		n += b.bits()
	}
	return n
}

// appendContent appends blocks to a chain. It publishes the new length last, so readers see only written blocks.
func (l *Lane) appendContent(c ref, locals, engines []uint64) {
	h := l.arena.header(c)
	length, capacity := h.length(), h.capacity()
	n := length + uint32(len(locals))
	if n > capacity {
		old := h.content()
		l.moveContent(c, min(l.capacityFor(n+n/8), maxChain), length)
		l.retire(old, l.contentUnits(capacity), forContent)
		capacity = h.capacity()
	}
	ownLocals, ownEngines := l.columns(h.content(), capacity)
	copy(ownLocals[length:], locals)
	if !l.cfg.OmitEngines {
		copy(ownEngines[length:], engines)
	}
	store(&h[hLength], packLength(n, capacity, hi(h[hLength])))
	l.stored += uint64(len(locals))
}

// moveContent copies the first n blocks to a new allocation with the given capacity. If that shortens the chain,
// it also assigns a new version. The caller must retire the old allocation.
func (l *Lane) moveContent(c ref, capacity, n uint32) {
	h := l.arena.header(c)
	l.moveTally(l.arena.side(c), h.capacity(), capacity)
	old, length, oldCapacity := h.content(), h.length(), h.capacity()
	next := l.arena.alloc(l.contentUnits(capacity), forContent)
	oldLocals, oldEngines := l.columns(old, oldCapacity)
	locals, engines := l.columns(next, capacity)
	copy(locals, oldLocals[:n])
	if !l.cfg.OmitEngines {
		copy(engines, oldEngines[:n])
	}
	l.steps += uint64(n)
	version := hi(h[hLength])
	if n < length {
		// Store the shorter length first, so that no reader combines the new content ref with the old length.
		store(&h[hLength], packLength(n, capacity, l.nextVersion()))
	}
	store(&h[hContent], pack(uint32(next), uint32(h.tiers())))
	if n >= length {
		store(&h[hLength], packLength(n, capacity, version))
	}
}
