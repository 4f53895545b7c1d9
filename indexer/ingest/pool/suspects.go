package pool

import "slices"

// A suspect object may have left the pool. It gives no credit, but the inventory keeps it: if the pool still has the
// object, no engine will store it again, and no list would restore it. Only unlisted tenants have suspect objects, in
// two cases:
//
//   - A probe does not find the object while a client is silent. The object returns if that client recovers.
//   - The probes fail, and a client has left. The objects of a block lie in the memory of arbitrary clients, so nearly
//     every prompt has lost one, and all objects become suspect. A later store shows that its engine has probably found
//     or replaced the earlier blocks of that prompt, so those count again (Vouch). That does not hold while the master
//     hides a silent client's objects, so new objects are then suspect too.

func (p *part) isSuspect(r row) bool { return p.suspects > 0 && r.has(p.suspect) }

func (p *part) setSuspect(r row, suspect bool) {
	switch {
	case suspect == p.isSuspect(r):
	case suspect:
		r.set(p.suspect)
		p.suspects++
	default:
		r.unset(p.suspect)
		p.suspects--
	}
}

// setSuspect marks or unmarks all objects that a row's block has in this layout.
func (l *layout) setSuspect(r row, suspect bool) {
	for _, p := range l.parts {
		p.setSuspect(r, suspect && p.held(r) != 0)
	}
}

// hasUnprobedSuspects reports whether objects of these parts are suspect only because no probe could check them.
func hasUnprobedSuspects(parts []*part) bool {
	return slices.ContainsFunc(parts, func(p *part) bool { return p.suspects > 0 && p.of.unprobed })
}

// Vouch takes the hashes of a prompt, in order. If one of its blocks is loadable, the suspect blocks before that one
// count again; see the second case above.
func (inv *Inventory) Vouch(chain []uint64) {
	for _, parts := range inv.choice.counted {
		if !hasUnprobedSuspects(parts) {
			continue
		}
		vouched := false
		for _, hash := range slices.Backward(chain) {
			number, key := inv.table.locate(hash)
			s := &inv.table.shards[number]
			r := s.find(key)
			if !vouched {
				vouched = loadable(parts, r) != 0
				continue
			}
			before := inv.tiersOf(r)
			for _, p := range parts {
				p.setSuspect(r, false)
			}
			s.count(Change{Before: before, After: inv.tiersOf(r)})
		}
	}
}
