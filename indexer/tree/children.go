package tree

// The child table of a lane finds the chain that begins with a block below a
// position, and the root of a tree. It is one open table of buckets of one cache
// line, 8 entries of
//
//	chain ref (32) | hash (32)
//
// The bucket is the hash scaled to the number of buckets, so growing needs no keys. A
// full bucket overflows into the next one; a lookup ends at the first bucket with an
// empty entry. Entries never move within a table, so readers need no lock: a bigger
// table is built aside and published in one word.
//
// It has 256 parts, by the highest bits of the hash, that grow each for itself: a frame that
// makes one chain more among millions waits for one of them and not for all.
//
// A hit on the hash is only a candidate: the caller compares parent, fork and the
// first local hash, which are in the chain itself.
type childTable struct {
	words [tableParts]uint64 // buckets ref (32) | how many (32); readers load them
	parts [tableParts]struct {
		live uint32
		dead uint32 // entries of removed chains in buckets that have overflowed
	}
	live uint32 // in all parts
	none uint64 // word of parts without entries: one bucket that stays empty
}

const (
	bucketEntries = 8
	bucketUnits   = 4
	deadEntry     = 1 << 32 // no ref
	partBits      = 8
	tableParts    = 1 << partBits
)

func (l *Lane) childHash(parent ref, fork uint32, local uint64) uint32 {
	return uint32(mix(local+(l.seed+(uint64(parent)<<13|uint64(fork))*0x9e3779b97f4a7c15)) >> 32)
}

func (l *Lane) rootHash(group, partition uint32, anchor uint64) uint32 {
	return uint32(mix(anchor^mix(pack(group, partition)+l.seed)) >> 32)
}

// filterBit is the bit of the child filter in the parent's header. No bit, no child.
func filterBit(hash uint32) uint64 { return 1 << (32 + hash&31) }

func (h *header) mayHaveChild(hash uint32) bool { return load(&h[hCoverage])&filterBit(hash) != 0 }

func (l *Lane) prefetchBucket(hash uint32) {
	table, _, b := l.children.home(hash)
	prefetch(l.arena.at(table+ref(b*bucketUnits)), 1)
}

func partOf(hash uint32) uint32 { return hash >> (32 - partBits) }

// home returns the buckets that a hash may be in, and which of them is the first to look at.
func (t *childTable) home(hash uint32) (buckets ref, n, first uint32) {
	w := load(&t.words[partOf(hash)])
	return ref(w), hi(w), scale(hash, hi(w))
}

// scale leaves out the bits that all hashes of a part have in common.
func scale(hash, n uint32) uint32 { return uint32(uint64(hash<<partBits) * uint64(n) >> 32) }

// initTable makes the bucket that all parts begin with.
func (l *Lane) initTable() {
	l.children = childTable{none: pack(uint32(l.newBuckets(1)), 1)}
	for i := range l.children.words {
		store(&l.children.words[i], l.children.none)
	}
}

func (l *Lane) newBuckets(n uint32) ref {
	r := l.arena.alloc(n*bucketUnits, forChildren)
	clear(l.arena.words(r, int(n)*bucketEntries))
	return r
}

// findChild returns the chain below fork of parent that begins with local, or 0.
func (l *Lane) findChild(parent ref, fork uint32, local uint64, hash uint32) ref {
	table, n, b := l.children.home(hash)
	for {
		bucket := (*[bucketEntries]uint64)(l.arena.at(table + ref(b*bucketUnits)))
		open := false
		for _, e := range bucket {
			if hi(e) == hash && lo(e) != 0 {
				h := l.arena.header(ref(e))
				if h[hParent] == packParent(parent, fork, kindChain) && *l.arena.word(h.content(), 0) == local {
					return ref(e)
				}
			}
			open = open || e == 0
		}
		if open {
			return 0
		}
		if b++; b == n {
			b = 0
		}
	}
}

// findRoot returns the root of a tree, or 0.
func (l *Lane) findRoot(k treeKey, anchor uint64, hash uint32) ref {
	table, n, b := l.children.home(hash)
	for {
		bucket := (*[bucketEntries]uint64)(l.arena.at(table + ref(b*bucketUnits)))
		open := false
		for _, e := range bucket {
			if hi(e) == hash && lo(e) != 0 {
				h := l.arena.header(ref(e))
				if h.isRoot() && h[hCuts] == pack(k.group, k.partition) && h[hCuts+1] == anchor {
					return ref(e)
				}
			}
			open = open || e == 0
		}
		if open {
			return 0
		}
		if b++; b == n {
			b = 0
		}
	}
}

// publish enters a chain or root.
func (l *Lane) publish(c ref, hash uint32) {
	i := partOf(hash)
	p := &l.children.parts[i]
	p.live++
	l.children.live++
	if w := l.children.words[i]; w == l.children.none || p.live+p.dead > hi(w)*bucketEntries*3/4 {
		l.rebuildPart(i)
	}
	w := l.children.words[i]
	l.insertEntry(ref(w), hi(w), pack(uint32(c), hash))
}

func (l *Lane) insertEntry(table ref, n uint32, entry uint64) {
	for b := scale(hi(entry), n); ; {
		bucket := (*[bucketEntries]uint64)(l.arena.at(table + ref(b*bucketUnits)))
		for i := range bucket {
			if lo(bucket[i]) == 0 {
				if bucket[i] == deadEntry {
					l.children.parts[partOf(hi(entry))].dead--
				}
				store(&bucket[i], entry)
				return
			}
		}
		if b++; b == n {
			b = 0
		}
	}
}

// unpublish takes a chain or root out.
func (l *Lane) unpublish(c ref, hash uint32) {
	table, n, b := l.children.home(hash)
	p, want := &l.children.parts[partOf(hash)], pack(uint32(c), hash)
	for {
		bucket := (*[bucketEntries]uint64)(l.arena.at(table + ref(b*bucketUnits)))
		at, open := -1, false
		for i, e := range bucket {
			if e == want {
				at = i
			}
			open = open || e == 0
		}
		if at >= 0 {
			// A bucket without an empty entry may have overflowed: what lies beyond it
			// must still be found.
			if open {
				store(&bucket[at], 0)
			} else {
				store(&bucket[at], deadEntry)
				p.dead++
			}
			p.live--
			l.children.live--
			break
		}
		if open {
			panic("tree: chain is not in the child table")
		}
		if b++; b == n {
			b = 0
		}
	}
	if p.live == 0 || p.live < n && n > 1 {
		l.rebuildPart(partOf(hash))
	}
}

// rebuildPart makes a table of the right size for a part and publishes it.
func (l *Lane) rebuildPart(i uint32) {
	p, old, next := &l.children.parts[i], l.children.words[i], l.children.none
	p.dead = 0
	if p.live > 0 {
		n := p.live/4 + 1
		next = pack(uint32(l.newBuckets(n)), n)
		l.steps += uint64(hi(old) + n)
		for _, e := range l.arena.words(ref(old), int(hi(old))*bucketEntries) {
			if lo(e) != 0 {
				l.insertEntry(ref(next), n, e)
			}
		}
	}
	store(&l.children.words[i], next)
	if old != l.children.none {
		l.retire(ref(old), hi(old)*bucketUnits, forChildren)
	}
}

// tableBytes is what all parts may take when they are rebuilt.
func (l *Lane) tableBytes() uint64 {
	return uint64(l.children.live/4+tableParts) * bucketUnits * unitBytes
}
