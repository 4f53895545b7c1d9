package tree

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// childIndex finds the children of one chain by sequence hash, which the child table cannot. A system prompt has a
// child for every conversation of the fleet. Readers build the index, so it costs nothing without sequence queries.
// After the first query, each pays only for the children that are new.
//
// It may keep removed children, because the caller looks the local hash up in the tree. It need not notice that the
// chain's memory was reused either: the children of the new chain have later versions.
type childIndex struct {
	used atomic.Bool // since the latest check for expiry

	mu       sync.Mutex
	version  uint32              // every child with this or an earlier version is known; 0 = none is
	children map[uint64]childKey // by the sequence hash of their first block
	prefix   []uint64            // during an update: the sequence hashes of the parent's first blocks
}

// childKey identifies a child among its siblings.
type childKey struct {
	fork  uint32
	local uint64 // of its first block
}

const (
	// An index is freed after a whole childIndexIdle without a query.
	childIndexIdle = 5 * time.Minute
	// checksPerChild entries are checked for each new one, so about a third of them belong to removed children.
	checksPerChild = 3
)

func (l *Lane) childIndexOf(parent ref) *childIndex {
	if x, ok := l.childIndexes.Load(parent); ok {
		return x.(*childIndex)
	}
	x, loaded := l.childIndexes.LoadOrStore(parent, &childIndex{children: map[uint64]childKey{}})
	if !loaded {
		l.freeWhenIdle(parent, x.(*childIndex))
	}
	return x.(*childIndex)
}

func (l *Lane) freeWhenIdle(parent ref, x *childIndex) {
	time.AfterFunc(childIndexIdle, func() {
		if x.used.Swap(false) {
			l.freeWhenIdle(parent, x)
		} else {
			l.childIndexes.Delete(parent)
		}
	})
}

// find returns the first local hash of the wanted child. The reader must be pinned since it matched the parent.
func (x *childIndex) find(r *Reader, l *Lane, at branching) (local uint64, found bool) {
	x.used.Store(true)
	x.mu.Lock()
	defer x.mu.Unlock()
	before := len(x.children)
	newest, ok := x.update(r, l, at)
	if !ok {
		return 0, false
	}
	added := len(x.children) - before
	x.prune(r, l, at.parent, newest, checksPerChild*min(added, before))
	c, found := x.children[at.want]
	return c.local, found && blockhash.NextSequence(at.before, c.local, false) == at.want
}

// update adds the children that were linked since the last call. They are at the head of the list, and no child has
// a version from before it was linked. ok is false if the pin is revoked.
func (x *childIndex) update(r *Reader, l *Lane, at branching) (newest childKey, ok bool) {
	head := load(&l.arena.side(at.parent)[0])
	version := x.version
	first := true
	x.prefix = append(x.prefix[:0], at.first)
	ok = r.eachChild(l, at.parent, func(c sibling) bool {
		if first {
			newest = c.childKey
			// A trim renews a version. If another child came first meanwhile, that one would pass for known.
			if ref(load(&l.arena.side(at.parent)[0])) == ref(head) {
				version = c.version
			}
		}
		first = false
		hash, attached := x.hashOf(r, l, at, c.childKey)
		if !attached {
			return true
		}
		seemsKnown := x.version != 0 && x.version-c.version < 1<<31
		if seemsKnown && x.children[hash] == c.childKey { // versions alone can wrap around
			return false
		}
		x.children[hash] = c.childKey
		return true
	})
	if ok {
		x.version = version
	}
	return newest, ok
}

// hashOf returns the sequence hash of a child's first block. It fails if the parent has been trimmed above the fork,
// or if the pin is revoked.
func (x *childIndex) hashOf(r *Reader, l *Lane, at branching, c childKey) (hash uint64, ok bool) {
	if c.fork == at.fork {
		return blockhash.NextSequence(at.before, c.local, false), r.ok()
	}
	content, _, ok := r.content(l, l.arena.header(at.parent))
	if !ok || c.fork == 0 || int(c.fork) > len(content) {
		return 0, false
	}
	for n := len(x.prefix); n < int(c.fork); n++ {
		x.prefix = append(x.prefix, blockhash.NextSequence(x.prefix[n-1], content[n], false))
	}
	return blockhash.NextSequence(x.prefix[c.fork-1], c.local, false), r.ok()
}

// prune checks n random entries, and deletes those of removed children. It spares the newest child, which the lane
// may not have added to the child table yet.
func (x *childIndex) prune(r *Reader, l *Lane, parent ref, newest childKey, n int) {
	for hash, c := range x.children {
		if n == 0 {
			return
		}
		n--
		child, _, _, ok := r.child(l, parent, c.fork, []uint64{c.local}, l.childHash(parent, c.fork, c.local))
		if ok && child == 0 && c != newest {
			delete(x.children, hash)
		}
	}
}
