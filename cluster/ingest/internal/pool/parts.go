package pool

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// maxColumns bounds a row. It is enough for the most parts that can be registered, in two tiers.
const maxColumns = 4096

// part is one of the objects of each block.
type part struct {
	form
	of *layout
	// confirmed is the column that says that an event or the open listing has settled the object's state.
	confirmed int
	tiers     indexer.TierMask      // that have a column
	columns   [indexer.NumTiers]int // each says that the tier has the object
	objects   [indexer.NumTiers]int // rows with that bit
}

// held returns the tiers that have the part of a row's block.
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
}

// layout is one way in which the engines that write under a name split their blocks.
type layout struct {
	name       *name
	id         string    // see form.layout
	parts      []*part   // all that were seen, sorted
	overflowed bool      // a further part was seen, and has no column
	emptySince time.Time // zero while it has objects
}

func (l *layout) insert(p *part) {
	at, _ := slices.BinarySearchFunc(l.parts, p, func(a, b *part) int {
		return cmp.Or(slices.Compare(a.position[:], b.position[:]), cmp.Compare(a.part, b.part))
	})
	l.parts = slices.Insert(l.parts, at, p)
}

func (l *layout) objects() (n int) {
	for _, p := range l.parts {
		for _, inTier := range p.objects {
			n += inTier
		}
	}
	return n
}

// required returns the parts that a block needs, or nil if one of them has never been seen. registered is their number,
// or 0 to require every part that was seen. That is too few only until each rank has stored its first object.
func (l *layout) required(registered int) []*part {
	parts := l.parts
	switch {
	case l.name.bare():
		return parts
	case l.overflowed, len(parts) == 0, len(parts) < registered:
		return nil
	case registered > 0:
		parts = parts[:registered]
	case len(parts) == 1 && parts[0].split:
		return nil
	}
	if impliesMore(parts) {
		return nil
	}
	return parts
}

// impliesMore reports whether some part proves that another one exists: ranks count from 0, ranges of layers adjoin,
// and SGLang's values come with keys.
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
		for _, axis := range []int{axisStage, axisPrefillContext, axisTensor, axisDecodeContext} {
			if at := p.position[axis]; at > 0 && !points[point{axis, at - 1}] {
				return true
			}
		}
		first := p.position[axisFirstLayer]
		return first > 0 && !points[point{axisEndLayer, first}] || !texts[p.sibling]
	})
}

// loadable returns the tiers that have all the parts of a row's block. If each part is in some tier but no tier has all,
// it returns the slowest one that a load needs.
func loadable(parts []*part, r row) indexer.TierMask {
	common := indexer.AllTiers.Mask()
	var slowest indexer.TierMask
	for _, p := range parts {
		held := p.held(r)
		if held == 0 {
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
	for tier, column := range p.columns {
		if p.tiers.Has(indexer.Tier(tier)) {
			c.free = append(c.free, column)
		}
	}
}

// width returns the bytes of a row.
func (c *columns) width() int { return (c.next + 7) / 8 }
