package pool

import "slices"

// The keys do not say which rank is an engine's last. While that rank has no object, the pool therefore looks like that
// of an engine with fewer ranks, and its blocks look complete. Two rules recognize the case:
//
//   - SGLang states its ranks, and the pool must have objects of each.
//   - For other engines, the inventory remembers a part that it has seen stored, for as long as its writer surely runs.

// Ranks is how an SGLang divides each block among its processes. The zero value means that no engine has stated it.
type Ranks struct {
	Tensor uint16 // ranks that share the attention heads
	Stages uint16 // of the pipeline, which share the layers
}

// SetRanks records the fewest ranks that any of the pool's engines states.
func (inv *Inventory) SetRanks(r Ranks) {
	if r != inv.ranks {
		inv.ranks = r
		inv.undecided = true
	}
}

// describes reports whether the stated ranks say which parts a layout has. They do not for SGLang's newer keys, which
// have an ID: those state their own topology, or divide a block in the same way for any number of ranks.
func (r Ranks) describes(l *layout) bool {
	return r != Ranks{} && l.family == SGLang && l.id == ""
}

// haveObjects reports whether the parts include the attention keys and values of every stated rank. There may be more,
// because SGLang can split a rank's heads further. An MLA model stores no values, and its tensor ranks share one
// object for each stage.
func (r Ranks) haveObjects(parts []*part) bool {
	objects := map[string]int{}
	for _, p := range parts {
		objects[p.object]++
	}
	if objects["v"] == 0 {
		return objects["k"] >= int(r.Stages)
	}
	return min(objects["k"], objects["v"]) >= int(r.Tensor)*int(r.Stages)
}

// lacksRank reports whether a layout's engines need a part that has no object.
func (inv *Inventory) lacksRank(l *layout) bool {
	if inv.ranks.describes(l) {
		return !inv.ranks.haveObjects(l.existing())
	}
	return slices.ContainsFunc(l.parts, func(p *part) bool { return p.remembered && p.count() == 0 })
}

// remember is called after an event has stored an object of p. It remembers the part if most blocks have it, which
// excludes the few objects of a trial with more ranks.
func (inv *Inventory) remember(p *part) {
	if !p.remembered && 2*p.count() > p.of.parts[0].count() {
		p.remembered = true
		p.writers = inv.fleet.Engines
	}
}

// forgetDepartedWriters forgets the parts whose writer may have left. Events do not name the writer, so the departure
// of any engine that ran at the time is enough. If the other engines need the part too, their next store shows it.
// A part that was stored while no engine was registered is forgotten when the first engine registers.
func (inv *Inventory) forgetDepartedWriters() {
	running := map[uint64]bool{}
	for _, engine := range inv.fleet.Engines {
		running[engine] = true
	}
	for _, p := range inv.parts {
		departed := slices.ContainsFunc(p.writers, func(engine uint64) bool { return !running[engine] })
		if departed || len(p.writers) == 0 && len(running) > 0 {
			p.forgetWriters()
		}
	}
}

// forgetUnneeded forgets the parts of a layout that the engines' blocks have shown to be unneeded. It does nothing
// during a listing, which removes a lost rank's objects gradually, so that the engines seem to do without that rank.
func (inv *Inventory) forgetUnneeded(l *layout, needed []*part) {
	if inv.listing.open() {
		return
	}
	for _, p := range l.existing() {
		if !slices.Contains(needed, p) {
			p.forgetWriters()
		}
	}
}

func (p *part) forgetWriters() {
	p.remembered = false
	p.writers = nil
}
