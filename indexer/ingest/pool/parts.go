package pool

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// maxColumns limits the bits of a row. It suffices for the most parts that can be registered, in two tiers.
const maxColumns = 4096

// part is one of the objects into which a layout splits each block, such as the data of one tensor rank. The part owns
// some columns of the table: a bit in each block's row for each tier, and one or two for listings.
type part struct {
	form
	of *layout
	// confirmed is the column that says that an event or the open listing has settled the object's state.
	confirmed int
	tiers     indexer.TierMask      // the tiers that have a column
	columns   [indexer.NumTiers]int // by tier: the column that says that the tier has the object
	objects   [indexer.NumTiers]int // rows with that bit

	// remembered means that the engines need the part even while it has no object; see ranks.go. writers has the
	// incarnations of the engines that ran when it was stored.
	remembered bool
	writers    []uint64

	// The fields below are used only if the master does not list the part's tenant; see suspects.go and probe.go.
	suspect                   int    // the column that says that the object is hidden, or may have left with a client
	suspects                  int    // rows with that bit
	beforeDigest, afterDigest string // the text around the digest in the part's keys
}

// held returns the tiers that have this part of a row's block.
func (p *part) held(r row) (tiers indexer.TierMask) {
	for tier, column := range p.columns {
		if p.tiers.Has(indexer.Tier(tier)) && r.has(column) {
			tiers |= indexer.Tier(tier).Mask()
		}
	}
	return tiers
}

func (p *part) add(r row, tier indexer.Tier) {
	if !r.has(p.columns[tier]) {
		r.set(p.columns[tier])
		p.objects[tier]++
	}
}

func (p *part) drop(r row, tiers indexer.TierMask) {
	tiers &= p.held(r)
	for tier, column := range p.columns {
		if tiers.Has(indexer.Tier(tier)) {
			r.unset(column)
			p.objects[tier]--
		}
	}
	if tiers != 0 && p.held(r) == 0 {
		p.setSuspect(r, false)
		if p.count() == 0 {
			p.of.vanished++
		}
	}
}

// count returns the number of objects. One that is in two tiers counts twice.
func (p *part) count() (n int) {
	for _, inTier := range p.objects {
		n += inTier
	}
	return n
}

// rankAxes are the axes along which an engine's ranks are numbered from 0.
var rankAxes = []int{axisStage, axisPrefillContext, axisTensor, axisDecodeContext}

// writtenWith returns a test for the parts that an engine stores, given that it has stored the parts in held. Those are
// the parts of all ranks up to the highest in held, except for any part whose data a part in held already has. Cache
// groups are never ruled out, because a block may lack the objects of a group.
func writtenWith(held []*part) func(*part) bool {
	var highest [numAxes]int
	for _, p := range held {
		for _, axis := range rankAxes {
			highest[axis] = max(highest[axis], p.position[axis])
		}
	}
	return func(p *part) bool {
		furtherRank := slices.ContainsFunc(rankAxes, func(axis int) bool { return p.position[axis] > highest[axis] })
		return slices.Contains(held, p) || !furtherRank && !slices.ContainsFunc(held, p.replaces)
	}
}

// replaces reports whether two parts hold the same data in different ways, so that no engine stores both.
func (p *part) replaces(o *part) bool {
	a, b := &p.position, &o.position
	switch {
	case p == o, p.object != o.object, a[axisGroup] != b[axisGroup]:
		return false
	case a[axisFirstLayer] == b[axisFirstLayer] && a[axisEndLayer] == b[axisEndLayer]:
		return *a == *b
	}
	return a[axisFirstLayer] < b[axisEndLayer] && b[axisFirstLayer] < a[axisEndLayer]
}

// groupsOf returns the number of cache groups of some sorted parts.
func groupsOf(parts []*part) int {
	return len(slices.CompactFunc(slices.Clone(parts), func(a, b *part) bool {
		return a.position[axisSide] == b.position[axisSide] && a.position[axisGroup] == b.position[axisGroup]
	}))
}

// impliesMore reports whether the keys of these parts prove that a further part exists. Ranks count from 0 without
// gaps, up to any number that the keys state. Ranges of layers adjoin, and SGLang's values come with keys.
func impliesMore(parts []*part) bool {
	type point struct{ axis, at int }
	points := map[point]bool{}
	texts := map[string]bool{"": true}
	for _, p := range parts {
		texts[p.part] = true
		for axis, at := range p.position {
			points[point{axis, at}] = true
		}
	}
	return slices.ContainsFunc(parts, func(p *part) bool {
		for _, axis := range rankAxes {
			if at := p.position[axis]; at > 0 && !points[point{axis, at - 1}] {
				return true
			}
			if n := p.ranks[axis]; n > 0 && !points[point{axis, n - 1}] {
				return true
			}
		}
		first := p.position[axisFirstLayer]
		return first > 0 && !points[point{axisEndLayer, first}] || !texts[p.sibling]
	})
}

// loadable returns the tiers that have all the given parts of a row's block, or 0 if a part is missing or suspect. If
// the parts are spread so that no tier has all, it returns the slowest tier that a load needs.
func loadable(parts []*part, r row) indexer.TierMask {
	common := indexer.AllTiers.Mask()
	var slowest indexer.TierMask
	for _, p := range parts {
		held := p.held(r)
		if held == 0 || p.isSuspect(r) {
			return 0
		}
		common &= held
		slowest = max(slowest, held&-held)
	}
	return cmp.Or(common, slowest)
}

// columns allocates the bits of a row.
type columns struct {
	next int
	free []int // no row has these bits
}

func (c *columns) take() (column int, ok bool) {
	if n := len(c.free); n > 0 {
		column = c.free[n-1]
		c.free = c.free[:n-1]
		return column, true
	}
	if c.next == maxColumns {
		return 0, false
	}
	c.next++
	return c.next - 1, true
}

func (c *columns) release(p *part) {
	c.free = append(c.free, p.confirmed)
	if p.of.unlisted() {
		c.free = append(c.free, p.suspect)
	}
	for tier, column := range p.columns {
		if p.tiers.Has(indexer.Tier(tier)) {
			c.free = append(c.free, column)
		}
	}
}

// available returns the number of columns that can be taken.
func (c *columns) available() int { return len(c.free) + maxColumns - c.next }

// width returns the bytes of a row.
func (c *columns) width() int { return (c.next + 7) / 8 }
