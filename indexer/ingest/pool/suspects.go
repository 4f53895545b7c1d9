package pool

import "slices"

// A suspect object gives no credit, but is not forgotten: an engine never stores again what the pool still has, and no
// list would restore it. Only unlisted tenants have such objects:
//
//   - One that a probe misses while a client is silent, because it returns if the client recovers.
//   - If the probes fail, all of them after a client has left. The objects of a block lie in the memory of arbitrary
//     clients, so that breaks nearly every prompt. But a store shows that its engine has probably found or replaced the
//     earlier blocks of the prompt, so those count again. That does not hold while the master hides a silent client's
//     objects, so new objects are then suspect too.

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

// setSuspect applies to all objects of a row's block.
func (l *layout) setSuspect(r row, suspect bool) {
	for _, p := range l.parts {
		p.setSuspect(r, suspect && p.held(r) != 0)
	}
}

// hasUnprobedSuspects reports whether some suspect objects may well be loadable.
func hasUnprobedSuspects(parts []*part) bool {
	return slices.ContainsFunc(parts, func(p *part) bool { return p.suspects > 0 && p.of.unprobed })
}

// Vouch lets the suspect blocks of a prompt count again if a later one is loadable.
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
