package pool

import "slices"

// The choice is a function of the catalog, the objects that exist, the ranks of the engines that run (ranks.go), and
// samples of the blocks that those hold. It is made for each kind of key, because vLLM and SGLang can both serve a model:
//
//  1. The candidates are the fitting layouts of the default tenant, or else of the only tenant that has any.
//  2. Those that have most of the engines' blocks lead.
//  3. Each of them needs the set of parts that most of those blocks have, or the registered number.
//  4. A block counts if it has all those parts. A tie therefore scores low: it credits what every leader has.

const (
	// SampleSize is the number of blocks that are sampled from an engine's cache.
	SampleSize = 128
	// MaxSamples is the number of engines that are sampled, however large the fleet is.
	MaxSamples = 16
)

// sample has some of the hashes that one incarnation of an engine holds.
type sample struct {
	engine uint64
	hashes []uint64
}

// choice is the result of the rule above. A "leader" is a layout that step 2 has selected. The last four fields are the
// reasons for which the result may be wrong; problems.go turns them into doubts.
type choice struct {
	counted   [][]*part // a block is loadable if it has all the parts of one element
	leaders   []*layout
	contested bool // samples of the engines' blocks can change the result or its problems

	unnamed     []*layout // the layouts of unclaimed names, if no name fits; the likeliest first
	ambiguous   []*layout // layouts of which any may be the one that the engines use; the likeliest first
	unconfirmed *layout   // a leader whose name is not registered, and that has none of the engines' blocks
	narrowed    *layout   // a leader that has parts which are not required
}

// Follow updates the inventory after a change of the catalog, which can change the names that fit the model.
func (inv *Inventory) Follow(f Fleet) {
	if inv.fleet.equal(&f) {
		return
	}
	inv.fleet = f
	for _, l := range inv.layouts {
		l.fit = f.fitOf(l.name)
	}
	clear(inv.stems)
	inv.forgetDepartedWriters()
	inv.samples = slices.DeleteFunc(inv.samples, func(s sample) bool { return !slices.Contains(f.Engines, s.engine) })
	inv.undecided = true
}

// Witness records a sample of the blocks that an incarnation of one of the group's engines holds now.
func (inv *Inventory) Witness(engine uint64, hashes []uint64) {
	if !slices.Contains(inv.fleet.Engines, engine) {
		return
	}
	inv.samples = slices.DeleteFunc(inv.samples, func(s sample) bool { return s.engine == engine })
	if len(inv.samples) == MaxSamples {
		inv.samples = slices.Delete(inv.samples, 0, 1)
	}
	inv.samples = append(inv.samples, sample{engine, hashes})
	inv.undecided = true
}

// Contested reports whether samples of the engines' blocks can change the choice. The caller should then supply them to
// Witness.
func (inv *Inventory) Contested() bool { return inv.choice.contested }

// AwaitsSamples reports whether the choice depends on engines that Witness has not shown yet.
func (inv *Inventory) AwaitsSamples() bool {
	return inv.Contested() && len(inv.samples) < min(len(inv.fleet.Engines), MaxSamples)
}

// Disputed reports whether the samples leave a doubt about the choice, which newer ones may end.
func (inv *Inventory) Disputed() bool {
	return len(inv.choice.ambiguous) > 0 || inv.choice.narrowed != nil
}

// Decide makes the choice again if a layout, a part, a sample or the catalog has changed. Tick covers all other
// changes. If different parts count afterwards, the tiers of any block may have changed, so a Review becomes due.
func (inv *Inventory) Decide() {
	if !inv.undecided {
		return
	}
	inv.undecided = false
	before := inv.choice.counted
	inv.choice = choice{}
	for _, ofKind := range inv.byKind() {
		inv.choose(ofKind)
	}
	if !slices.ContainsFunc(inv.layouts, func(l *layout) bool { return l.fit == fitting && l.objects() > 0 }) {
		inv.choice.unnamed = inv.byEvidence(filter(inv.layouts, func(l *layout) bool { return l.fit == unclaimed && l.objects() > 0 }))
		inv.choice.ambiguous = nil
	}
	if c := &inv.choice; len(c.counted) > 1 && c.ambiguous == nil { // no engine loads another kind's objects
		c.ambiguous = inv.byEvidence(slices.Clone(c.leaders))
	}
	if !slices.EqualFunc(before, inv.choice.counted, slices.Equal) {
		inv.changed = true
		inv.BeginReview()
	}
}

// byKind returns the layouts with tracked objects that may be the model's, for each family and for bare hashes.
func (inv *Inventory) byKind() (kinds [SGLang + 1][]*layout) {
	for _, l := range inv.layouts {
		kind := l.family
		if l.bare() {
			kind = 0
		}
		possible := l.fit == fitting || l.fit == unclaimed && inv.fleet.KeyName == ""
		if possible && len(l.existing()) > 0 {
			kinds[kind] = append(kinds[kind], l)
		}
	}
	return kinds
}

// choose applies the rule to the layouts of one kind of key, and adds the result to the choice.
func (inv *Inventory) choose(layouts []*layout) {
	c := &inv.choice
	fits := filter(layouts, func(l *layout) bool { return l.fit == fitting })
	leaders := ofOneTenant(fits)
	if len(leaders) > 1 {
		leaders = most(leaders, func(l *layout) int { return inv.blocksIn(l, inv.samples...) })
	}
	c.leaders = append(c.leaders, leaders...)
	if len(leaders) == 1 && !inv.confirmed(leaders[0]) {
		c.unconfirmed = leaders[0]
	}
	c.contested = c.contested || len(layouts) > min(1, len(leaders)) || c.unconfirmed != nil
	switch {
	case len(leaders) > 1:
		c.ambiguous = append(c.ambiguous, leaders...)
	case len(leaders) == 0 && len(fits) > 0: // several tenants
		c.ambiguous = append(c.ambiguous, inv.byEvidence(fits)...)
	default:
		c.ambiguous = append(c.ambiguous, inv.preferred(layouts, leaders)...)
	}
	var all []*part
	for _, l := range leaders {
		parts := inv.required(l)
		if parts == nil {
			return
		}
		all = append(all, parts...)
	}
	if all != nil {
		c.counted = append(c.counted, all)
	}
}

// confirmed reports whether a layout may be credited without a doubt. Unless the name is registered, the layout must
// have a block that some engine holds now. Restarted engines may write under another prefix or tenant, which only their
// first store shows.
func (inv *Inventory) confirmed(l *layout) bool {
	if l.bare() || inv.fleet.KeyName != "" || len(inv.fleet.Engines) == 0 {
		return true
	}
	return slices.ContainsFunc(inv.samples, func(s sample) bool {
		return slices.ContainsFunc(s.hashes, func(hash uint64) bool { return l.has(inv.find(hash)) })
	})
}

// ofOneTenant returns all layouts if they have the same tenant, and otherwise those of the default tenant.
func ofOneTenant(layouts []*layout) []*layout {
	if slices.ContainsFunc(layouts, func(l *layout) bool { return l.tenant != layouts[0].tenant }) {
		return filter(layouts, func(l *layout) bool { return l.tenant == DefaultTenant })
	}
	return layouts
}

// blocksIn returns the number of the sampled blocks that a layout has.
func (inv *Inventory) blocksIn(l *layout, samples ...sample) (n int) {
	for _, s := range samples {
		for _, hash := range s.hashes {
			if l.has(inv.find(hash)) {
				n++
			}
		}
	}
	return n
}

// preferred returns the layouts that have more of some engine's sampled blocks than the leader has, together with the
// leader. It returns nil if there is no such rival. leader has at most one element.
func (inv *Inventory) preferred(layouts, leader []*layout) []*layout {
	rivals := filter(layouts, func(l *layout) bool {
		return !slices.Contains(leader, l) && slices.ContainsFunc(inv.samples, func(s sample) bool {
			blocks := inv.blocksIn(l, s)
			return blocks > 0 && (len(leader) == 0 || blocks > inv.blocksIn(leader[0], s))
		})
	})
	if len(rivals) == 0 {
		return nil
	}
	return inv.byEvidence(append(rivals, leader...))
}

// byEvidence sorts layouts by the engines' blocks that they have, the most first.
func (inv *Inventory) byEvidence(layouts []*layout) []*layout {
	blocks := map[*layout]int{}
	for _, l := range layouts {
		if len(l.parts) > 0 {
			blocks[l] = inv.blocksIn(l, inv.samples...)
		}
	}
	slices.SortStableFunc(layouts, func(a, b *layout) int { return blocks[b] - blocks[a] })
	return layouts
}

// required returns the parts that a block of a leading layout needs in order to be loadable. It returns nil if some
// needed part has no object at all, so that no block is loadable.
func (inv *Inventory) required(l *layout) []*part {
	existing := l.existing()
	parts := existing
	registered := inv.fleet.Parts
	switch {
	case l.bare():
		return parts
	case l.overflowed, len(parts) < registered:
		return nil
	case registered > 0:
		parts = parts[:registered]
	case inv.lacksRank(l):
		return nil
	case slices.ContainsFunc(parts, func(p *part) bool { return p.count() != parts[0].count() }):
		inv.choice.contested = true
		if shape := inv.commonestShape(parts); !inv.ranks.describes(l) || inv.ranks.haveObjects(shape) {
			parts = shape
		}
		inv.forgetUnneeded(l, parts)
	}
	if impliesMore(parts) || registered == 0 && len(parts) == 1 && parts[0].split {
		return nil
	}
	// A registered number says how many ranks there are, but no engine does without a cache group.
	if len(parts) < len(existing) && (registered == 0 || groupsOf(parts) < groupsOf(existing)) {
		inv.choice.narrowed = l
	}
	return parts
}

// commonestShape returns the parts that the engines store for most sampled blocks. A layout can have further parts, for
// example from former engines with more ranks. If several sets of parts are equally common, the result is their union.
// If the pool has no sampled block, it is all parts.
func (inv *Inventory) commonestShape(parts []*part) []*part {
	present := map[partSet]int{} // blocks by the parts that they have
	for _, s := range inv.samples {
		for _, hash := range s.hashes {
			r := inv.find(hash)
			present[setOf(parts, func(p *part) bool { return p.held(r) != 0 })]++
		}
	}
	blocks := map[partSet]int{} // by shape
	var shapes []partSet
	for set, n := range present {
		if held := set.of(parts); len(held) > 0 {
			shape := setOf(parts, writtenWith(held))
			blocks[shape] += n
			shapes = append(shapes, shape)
		}
	}
	if len(shapes) == 0 {
		return parts
	}
	var all []*part
	for _, shape := range most(shapes, func(s partSet) int { return blocks[s] }) {
		all = append(all, shape.of(parts)...)
	}
	return filter(parts, func(p *part) bool { return slices.Contains(all, p) })
}

// partSet is a subset of a list of parts that can be a map key. Byte i is 1 if part i is a member.
type partSet string

func setOf(parts []*part, member func(*part) bool) partSet {
	set := make([]byte, len(parts))
	for i, p := range parts {
		if member(p) {
			set[i] = 1
		}
	}
	return partSet(set)
}

func (s partSet) of(parts []*part) (members []*part) {
	for i, p := range parts {
		if s[i] == 1 {
			members = append(members, p)
		}
	}
	return members
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !keep(x) })
}

// most returns the elements with the highest count.
func most[T any](all []T, count func(T) int) (best []T) {
	highest := 0
	for _, x := range all {
		switch n := count(x); {
		case n > highest:
			highest = n
			best = []T{x}
		case n == highest:
			best = append(best, x)
		}
	}
	return best
}

// Families returns the families whose keys may be the model's.
func (inv *Inventory) Families() (all Family) {
	for _, l := range inv.layouts {
		if l.fit == fitting {
			all |= l.family
		}
	}
	return all
}
