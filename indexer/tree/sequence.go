package tree

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// AppendPath implements indexer.Reader.
func (r *Reader) AppendPath(dst []uint64, q indexer.SequenceQuery) []uint64 {
	at := len(dst)
	for _, l := range r.lanes {
		for done := false; !done; done = r.leave() {
			r.enter(l)
			r.path = r.appendPath(l, r.path[:0], q)
		}
		if len(r.path) > len(dst)-at {
			dst = append(dst[:at], r.path...)
		}
	}
	return dst
}

// branching is a place in the tree at which a sequence query looks for its next chain.
type branching struct {
	parent ref
	fork   uint32
	first  uint64 // the sequence hash of the parent's first block
	before uint64 // that of the block before the fork
	want   uint64 // that of the child's first block
}

// appendPath resolves sequence hashes to local hashes in one lane. It returns early if the pin is revoked.
func (r *Reader) appendPath(l *Lane, dst []uint64, q indexer.SequenceQuery) []uint64 {
	root, ok := r.root(l, q.Group, q.Partition, q.Anchor)
	if root == 0 || !ok {
		return dst
	}
	at := branching{parent: root, before: q.Before}
	for left := q.Sequence; len(left) > 0; {
		at.want = left[0]
		local, found := at.want, true // the sequence hash of a prompt's first block is its local hash
		if at.parent != root || !q.BeginsPrompt() {
			local, found = r.firstLocal(l, at, q.BeginsPrompt())
		}
		if !found {
			break
		}
		child, _, _, ok := r.child(l, at.parent, at.fork, []uint64{local}, l.childHash(at.parent, at.fork, local))
		if !ok || child == 0 {
			break
		}
		content, _, ok := r.content(l, l.arena.header(child))
		if !ok || len(content) == 0 {
			break
		}
		n := 1
		for n < min(len(content), len(left)) && blockhash.NextSequence(left[n-1], content[n], false) == left[n] {
			n++
		}
		dst = append(dst, content[:n]...)
		at = branching{parent: child, fork: uint32(n), first: left[0], before: left[n-1]}
		left = left[n:]
	}
	return dst
}

// sibling is what a sequence query needs to know of a child.
type sibling struct {
	childKey
	version uint32
}

// eachChild visits the children of a chain, newest first, until visit returns false. It returns false if the pin is
// revoked.
func (r *Reader) eachChild(l *Lane, parent ref, visit func(sibling) bool) bool {
	for c := ref(load(&l.arena.side(parent)[0])); c != 0 && r.ok(); c = ref(hi(load(&l.arena.side(c)[0]))) {
		h := l.arena.header(c)
		fork := forkOf(load(&h[hParent]))
		locals, version, ok := r.content(l, h)
		if !ok {
			return false
		}
		if len(locals) > 0 && !visit(sibling{childKey{fork, locals[0]}, version}) {
			break
		}
	}
	return r.ok()
}

// maxScannedChildren is the number of children that a sequence query tries before it uses a childIndex.
const maxScannedChildren = 16

// firstLocal returns the local hash that continues a sequence at a branching. A childIndex is shared between
// queries, so indexed requires that the tree's path alone determines the sequence hashes.
func (r *Reader) firstLocal(l *Lane, at branching, indexed bool) (local uint64, found bool) {
	tried := 0
	r.eachChild(l, at.parent, func(c sibling) bool {
		tried++
		local = c.local
		found = c.fork == at.fork && blockhash.NextSequence(at.before, c.local, false) == at.want
		return !found && (tried < maxScannedChildren || !indexed)
	})
	if found || tried < maxScannedChildren || !indexed {
		return local, found
	}
	return l.childIndexOf(at.parent).find(r, l, at)
}
