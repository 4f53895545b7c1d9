package translate

import "fmt"

// An engine hash must stand for one prefix (rule N2). Some engines break that rule, for example by hashing only a
// block's own tokens. Indexing such a hash could credit a worker with a prompt that it does not hold, so the event is
// rejected, and its hashes are tainted for the rest of the incarnation.

// contradiction checks a whole event against rule N2 before any of it is applied. It returns the reason for
// rejecting the event, or "". ids are the blocks of the event's hashes, from lookupAll.
func (t *Translator) contradiction(s *Store, at place, ids []uint32) string {
	keys := append(t.scratch.keys[:0], s.Engines...)
	if s.HasParent {
		keys = append(keys, s.Parent)
	}
	t.scratch.keys = keys
	if t.scratch.duplicate(keys, t.blocks.mul) {
		return "a hash occurs twice"
	}
	path := eventPath{
		known:   at.kind == atRoot || at.id != 0,
		ns:      at.ns,
		tag:     t.tagAt(at),
		id:      at.id,
		hash:    s.Parent,
		hasHash: s.HasParent,
	}
	for i, h := range s.Engines {
		id := ids[i]
		if id != 0 {
			if why := t.mappedElsewhere(s, id, &path); why != "" {
				return why
			}
			path.known = true
			path.ns = t.runOf(id).ns
			path.tag = t.blocks.tag(id)
		} else {
			if o, ok := t.orphans.get(h); ok {
				if !path.endsIn(o.parent) {
					return "an orphan gets another parent"
				}
				if g := o.group; differ(g.lora, s.Lora) || differ(g.salt, s.Salt) {
					return "an orphan gets another namespace"
				}
			}
			path.tag = mixTag(path.tag, h)
		}
		path.id = id
		path.hash = h
		path.hasHash = true
	}
	return ""
}

// eventPath describes the prefix before one block of an event, while contradiction walks the event.
type eventPath struct {
	known   bool   // ns and tag are valid
	ns      uint32 // namespace
	tag     uint16 // path tag
	id      uint32 // the prefix's last block; 0 = not mapped
	hash    uint64 // engine hash of that block
	hasHash bool   // false at the root
}

func (p *eventPath) endsIn(h uint64) bool { return p.hasHash && p.hash == h }

// mappedElsewhere checks a mapped block that an event stores again. It returns the reason why the block cannot follow
// the event's path, or "" if it can.
func (t *Translator) mappedElsewhere(s *Store, id uint32, path *eventPath) string {
	rec := t.runOf(id)
	if !path.known {
		if !t.namespaces.agrees(rec.ns, s.Lora, s.Salt) {
			return "a mapped hash is stored in another namespace"
		}
		return ""
	}
	if t.blocks.follows(path.id, id) {
		return "" // consecutive names of one run are on the same path
	}
	// If the predecessor is in the same unit, its hash can be compared exactly. In all cases the namespace and
	// the path tag must match.
	otherParent := id&3 != 0 && !path.endsIn(t.blocks.key(id-1))
	if otherParent || rec.ns != path.ns || t.blocks.tag(id) != mixTag(path.tag, t.blocks.key(id)) {
		return "a mapped hash is stored on another path"
	}
	return ""
}

// reject taints the hashes of a store that contradicts the map (rule N2).
func (t *Translator) reject(s *Store, why string, out *Outcome) {
	for _, h := range s.Engines {
		t.taintHash(h)
	}
	out.Uncredited = len(s.Engines)
	out.Err = fmt.Errorf("store of %d blocks: %w: %s", len(s.Engines), ErrRejected, why)
	t.checkTaint(out)
}

// taintHash taints a hash for the rest of the incarnation. It also taints and removes the orphans that descend
// from it, because they could only be stored below a tainted hash.
func (t *Translator) taintHash(h uint64) {
	work := []uint64{h}
	for len(work) > 0 {
		h := work[len(work)-1]
		work = work[:len(work)-1]
		t.taint[h] = struct{}{}
		t.orphans.remove(h)
		t.copies.forget(h)
		for c, ok := t.orphans.firstChild(h); ok; c, ok = t.orphans.firstChild(h) {
			t.orphans.remove(c)
			work = append(work, c)
		}
	}
}

// checkTaint drops all blocks and rejects all further stores once more than Config.MaxTainted hashes are
// tainted.
func (t *Translator) checkTaint(out *Outcome) {
	if len(t.taint) <= t.cfg.MaxTainted {
		return
	}
	t.clearAll()
	t.refused = true
	out.Refusal = true
	t.taint = map[uint64]struct{}{}
	out.Err = fmt.Errorf("%w: more than %d hashes contradict each other", ErrRefused, t.cfg.MaxTainted)
}
