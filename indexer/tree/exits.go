package tree

import "github.com/kvcluster/kvcluster/indexer"

// Depth implements indexer.Reader.
func (r *Reader) Depth(q indexer.Query) (deepest int) {
	for _, l := range r.lanes {
		depth := 0
		for done := false; !done; done = r.leave() {
			r.enter(l)
			_, depth = r.follow(l, q)
		}
		deepest = max(deepest, depth)
	}
	return deepest
}

// follow returns the place at which a query leaves one lane's tree, and the number of blocks before it. The place has
// no chain if the tree does not exist. follow returns early if the pin is revoked.
func (r *Reader) follow(l *Lane, q indexer.Query) (end place, depth int) {
	root, ok := r.root(l, q.Group, q.Partition, q.Anchor)
	if root == 0 || !ok {
		return place{}, 0
	}
	end = place{root, 0}
	for depth < len(q.Locals) {
		locals := q.Locals[depth:]
		child, n, _, ok := r.child(l, end.chain, end.off, locals, l.childHash(end.chain, end.off, locals[0]))
		if child == 0 || !ok {
			break
		}
		end = place{child, uint32(n)}
		depth += n
	}
	return end, depth
}

// AppendExits implements indexer.Reader. A system prompt has an exit for every conversation, so a call costs only the
// new ones. The cursor has a chain version for each lane, up to which every chain was linked before the previous call.
func (r *Reader) AppendExits(dst []uint64, q indexer.Query, cursor *indexer.ExitCursor) []uint64 {
	all := len(*cursor) == 0
	if all {
		*cursor = make(indexer.ExitCursor, len(r.lanes))
	}
	for i, l := range r.lanes {
		listed := (*cursor)[i]
		(*cursor)[i] = l.latestVersion() - 1 // the lane may still be linking the latest chain
		isNew := func(version uint32) bool {
			return all || version-listed <= l.latestVersion()-listed // versions wrap around
		}
		at := len(dst)
		for done := false; !done; done = r.leave() {
			r.enter(l)
			dst = r.appendExits(l, dst[:at], q, isNew)
		}
	}
	return dst
}

// appendExits lists the exits in one lane. It returns early if the pin is revoked.
//
// Children are listed newest first, and none has a version from before it was linked. The first child with an old
// version is therefore followed only by children that an earlier call has seen.
func (r *Reader) appendExits(l *Lane, dst []uint64, q indexer.Query, isNew func(version uint32) bool) []uint64 {
	end, depth := r.follow(l, q)
	if end.chain == 0 || depth < len(q.Locals) {
		return dst
	}
	if end.off > 0 { // a root has no content
		content, _, _ := r.content(l, l.arena.header(end.chain))
		if int(end.off) < len(content) {
			dst = append(dst, content[end.off])
		}
	}
	r.eachChild(l, end.chain, func(c sibling) bool {
		if !isNew(c.version) {
			return false
		}
		if c.fork == end.off {
			dst = append(dst, c.local)
		}
		return true
	})
	return dst
}

func (l *Lane) latestVersion() uint32 { return uint32(load(&l.history.version)) }
