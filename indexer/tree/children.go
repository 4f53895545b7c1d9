package tree

import "unsafe"

// childTable is a lane's hash table of chains, keyed by parent, fork and first local hash. It also holds the
// roots. It uses open addressing with buckets of one cache line, each with 8 entries:
//
//	chain ref (32) | hash (32)
//
// The home bucket is the hash scaled to the number of buckets, so resizing needs no keys. A full bucket
// overflows into the next one, and a lookup ends at the first bucket with an empty entry. Readers need no
// lock, because entries never move within a bucket array. A resize builds a new array and publishes it with
// one atomic store.
//
// The top bits of the hash select one of 256 parts, which resize independently. In a lane with millions of
// chains, a frame that triggers a resize therefore waits for only one part.
//
// A bucket array is followed by a summary of 32 bits for each bucket: two bits for each hash in it, or all bits
// if it may have overflowed. The bits of a removed hash stay until the bucket's next insertion. A new prompt below a
// system prompt misses at a fork so wide that the child filter is full. The summaries answer that from a sixteenth
// of the memory, which is more often in the CPU cache.
//
// A matching hash is only a candidate. The lookup must also compare the chain's parent, fork and first local
// hash.
//
// Readers load words atomically. The other fields belong to the lane's goroutine.
type childTable struct {
	words [tableParts]uint64 // per part: bucket array ref (32) | number of buckets (32)
	parts [tableParts]struct {
		live       uint32 // entries in the part
		tombstones uint32 // deleted entries in buckets that may have overflowed
	}
	live uint32 // entries in all parts
	none uint64 // the word of every empty part: one shared bucket that stays empty
}

const (
	bucketEntries = 8
	bucketUnits   = 4
	tombstone     = 1 << 32 // not empty, but its ref is 0
	partBits      = 8
	tableParts    = 1 << partBits
)

// childHash returns the hash of the child that begins with a block. Only a root has children at fork 0. Their hashes
// depend on the root's key and not on its ref, so that a walk finds its first chain without looking up the root.
func (l *Lane) childHash(parent ref, fork uint32, local uint64) uint32 {
	if fork == 0 {
		return l.firstHash(l.arena.header(parent).rootKey(), local)
	}
	return l.forkHash(parent, fork, local)
}

func (l *Lane) firstHash(k rootKey, local uint64) uint32 { return l.hashBelow(k.tree+k.anchor, local) }

func (l *Lane) forkHash(parent ref, fork uint32, local uint64) uint32 {
	return l.hashBelow(uint64(parent)<<13|uint64(fork), local)
}

func (l *Lane) hashBelow(place, local uint64) uint32 {
	return uint32(mix(local+(l.seed+place*0x9e3779b97f4a7c15)) >> 32)
}

// rootKey identifies a root.
type rootKey struct {
	tree   uint64 // group (32) | partition (32)
	anchor uint64
}

func (h *header) rootKey() rootKey { return rootKey{load(&h[hCuts]), load(&h[hCuts+1])} }

func (l *Lane) rootHash(group, partition uint32, anchor uint64) uint32 {
	return uint32(mix(anchor^mix(pack(group, partition)+l.seed)) >> 32)
}

// filterBit returns the bit for a child's hash in its parent's child filter. If the bit is clear, the parent has
// no such child.
func filterBit(hash uint32) uint64 { return 1 << (32 + hash&31) }

func (h *header) mayHaveChild(hash uint32) bool { return load(&h[hCoverage])&filterBit(hash) != 0 }

func (l *Lane) prefetchBucket(hash uint32) {
	table, n, b := l.children.home(hash)
	word, _ := l.summary(table, n, b)
	prefetch(unsafe.Pointer(word), 1)
	prefetch(l.arena.at(table+ref(b*bucketUnits)), 1)
}

// arrayUnits returns the size of an array of n buckets with its summaries, in whole cache lines.
func arrayUnits(n uint32) uint32 { return (n + (n+15)/16) * bucketUnits }

// summary returns the word with the summary of bucket b of n, and its position there.
func (l *Lane) summary(table ref, n, b uint32) (word *uint64, shift uint32) {
	return l.arena.word(table, int(n*bucketEntries+b/2)), b % 2 * 32
}

func summaryBits(hash uint32) uint32 { return 1<<(hash&31) | 1<<(hash>>5&31) }

// mayContain reports whether a lookup that begins at bucket b of n can find the hash.
func (l *Lane) mayContain(table ref, n, b, hash uint32) bool {
	word, shift := l.summary(table, n, b)
	return summaryBits(hash)&^uint32(load(word)>>shift) == 0
}

// summarize returns the summary of a bucket. It does not branch, because free entries are at random places.
func summarize(bucket *[bucketEntries]uint64) (bits uint32) {
	full := ^uint32(0)
	for _, e := range bucket {
		bits |= summaryBits(hi(e)) & liveMask(e)
		full &= uint32(int64(e|-e) >> 63) // 0 for an empty entry
	}
	return bits | full
}

func partOf(hash uint32) uint32 { return hash >> (32 - partBits) }

// home returns the bucket array of the hash's part, its length, and the index of the hash's home bucket.
func (t *childTable) home(hash uint32) (buckets ref, n, first uint32) {
	w := load(&t.words[partOf(hash)])
	return ref(w), hi(w), scale(hash, hi(w))
}

// scale maps a hash to [0, n). It ignores the top bits, which are equal for all hashes of a part.
func scale(hash, n uint32) uint32 { return uint32(uint64(hash<<partBits) * uint64(n) >> 32) }

// initTable points all parts at one shared empty bucket.
func (l *Lane) initTable() {
	l.children = childTable{none: pack(uint32(l.newBuckets(1)), 1)}
	for i := range l.children.words {
		store(&l.children.words[i], l.children.none)
	}
}

func (l *Lane) newBuckets(n uint32) ref {
	r := l.arena.alloc(arrayUnits(n), forChildren)
	clear(l.arena.words(r, int(arrayUnits(n))*2))
	return r
}

// findChild returns the child of parent at fork whose first block is local, or 0. It uses plain loads, so only
// the lane may call it. Readers use Reader.child.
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

// findRoot returns the root for a tree and anchor, or 0. Only the lane may call it. Readers use Reader.root.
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

// publish inserts a chain or root, which makes it visible to readers.
func (l *Lane) publish(c ref, hash uint32) {
	i := partOf(hash)
	p := &l.children.parts[i]
	p.live++
	l.children.live++
	if w := l.children.words[i]; w == l.children.none || p.live+p.tombstones > hi(w)*bucketEntries*3/4 {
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
				if bucket[i] == tombstone {
					l.children.parts[partOf(hi(entry))].tombstones--
				}
				store(&bucket[i], entry)
				// The summary may follow the entry, because a new chain has no coverage yet.
				word, shift := l.summary(table, n, b)
				store(word, *word&^(0xffffffff<<shift)|uint64(summarize(bucket))<<shift)
				return
			}
		}
		if b++; b == n {
			b = 0
		}
	}
}

// unpublish removes a chain or root from the table.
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
			// A bucket without an empty entry may have overflowed. It needs a tombstone, so that lookups
			// still continue to the next bucket.
			if open {
				store(&bucket[at], 0)
			} else {
				store(&bucket[at], tombstone)
				p.tombstones++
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

// rebuildPart publishes a new bucket array for part i, about half full and without tombstones.
func (l *Lane) rebuildPart(i uint32) {
	p, old, next := &l.children.parts[i], l.children.words[i], l.children.none
	p.tombstones = 0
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
		l.retire(ref(old), arrayUnits(hi(old)), forChildren)
	}
}

// tableBytes returns the memory needed to rebuild all parts.
func (l *Lane) tableBytes() uint64 {
	return uint64(arrayUnits(l.children.live/4)+tableParts*arrayUnits(1)) * unitBytes
}
