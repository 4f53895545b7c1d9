package translate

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
	known := at.kind == atRoot || at.id != 0 // the path so far is known
	ns, prev := at.ns, at.id
	tag := t.tagAt(at)
	above, hasAbove := s.Parent, s.HasParent
	for i, h := range s.Engines {
		if id := ids[i]; id != 0 {
			if why := t.mappedElsewhere(s, id, known, ns, prev, tag, above, hasAbove); why != "" {
				return why
			}
			known, ns, tag, prev = true, t.runOf(id).ns, t.blocks.tag(id), id
		} else {
			if o, ok := t.pool.get(h); ok {
				if !hasAbove || o.parent != above {
					return "an orphan gets another parent"
				}
				if g := o.group; differ(g.lora, s.Lora) || differ(g.salt, s.Salt) {
					return "an orphan gets another namespace"
				}
			}
			tag, prev = mixTag(tag, h), 0
		}
		above, hasAbove = h, true
	}
	return ""
}

// mappedElsewhere returns the reason why block id cannot be at its position in the event, or "". known reports
// whether the path before that position is known, and ns and tag are then its namespace and path tag. prev is
// the preceding block if it is mapped, and above is the preceding hash.
func (t *Translator) mappedElsewhere(s *Store, id uint32, known bool, ns, prev uint32, tag uint16, above uint64, hasAbove bool) string {
	rec := t.runOf(id)
	if !known {
		if !t.namespaces.agrees(rec.ns, s.Lora, s.Salt) {
			return "a mapped hash is stored in another namespace"
		}
		return ""
	}
	if t.blocks.follows(prev, id) {
		return "" // consecutive names of one run are on the same path
	}
	// If the predecessor is in the same unit, its hash can be compared exactly. In all cases the namespace and
	// the path tag must match.
	if id&3 != 0 && (!hasAbove || t.blocks.key(id-1) != above) ||
		rec.ns != ns || t.blocks.tag(id) != mixTag(tag, t.blocks.key(id)) {
		return "a mapped hash is stored on another path"
	}
	return ""
}

// tagAt returns the tag of the path that ends at the place, or 0 if the path is unknown.
func (t *Translator) tagAt(at place) uint16 {
	switch {
	case at.kind == atRoot:
		return t.namespaces.tag(at.ns)
	case at.id != 0:
		return t.blocks.tag(at.id)
	}
	return 0
}
