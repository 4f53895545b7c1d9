package translate

import (
	"cmp"
	"math"
	"math/bits"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Shed drops a share, in (0, 1], of the blocks in the partitions for which in returns true (nil = all), to meet a
// memory limit (rule N8). It must be called within a batch. The number is rounded up. Leaves go first, least
// recently used first, and prefixes that many conversations have shared go last.
func (t *Translator) Shed(share float64, in func(indexer.PartitionID) bool) Outcome {
	t.mustBeOpen()
	var out Outcome
	have := t.blocks.len()
	wanted := t.selectParts(in)
	if wanted != nil {
		t.blocks.eachUnit(func(u uint32) {
			if !wanted[t.runOf(u<<2).part] {
				have -= bits.OnesCount32(t.blocks.liveBits(u))
			}
		})
	}
	if n := int(math.Ceil(share * float64(have))); n > 0 {
		t.shed(n, wanted, &out)
	}
	t.count(&out)
	return out
}

// enforceMaxBlocks sheds the blocks above Config.MaxBlocks. It sheds a further 1/1024 of the limit, because each round
// scans the whole map and the next store should not need another.
func (t *Translator) enforceMaxBlocks(out *Outcome) {
	if over := t.blocks.len() - t.cfg.MaxBlocks; over > 0 {
		t.shed(over+t.cfg.MaxBlocks>>10, nil, out)
	}
}

// Size estimates the mapped blocks in the partitions for which in returns true (nil = all).
func (t *Translator) Size(in func(indexer.PartitionID) bool) uint64 {
	wanted := t.selectParts(in)
	if wanted == nil {
		return uint64(t.blocks.len())
	}
	var units, all uint64
	t.runs.each(func(_ uint32, rec *runRecord) {
		all += uint64(rec.units())
		if wanted[rec.part] {
			units += uint64(rec.units())
		}
	})
	return uint64(t.blocks.len()) * units / max(all, 1)
}

// Economize frees memory without dropping a mapped block: the table's space for growth, and the orphans above their
// budget. Call it between batches.
func (t *Translator) Economize() Outcome {
	out := Outcome{OrphansLost: t.shrinkOrphans()}
	t.blocks.economize()
	t.count(&out)
	return out
}

// selectParts evaluates in for each partition of the slot, by index in partTable. It returns nil if all are selected.
func (t *Translator) selectParts(in func(indexer.PartitionID) bool) (wanted []bool) {
	for i := 0; in != nil && i < len(t.parts.list); i++ {
		wanted = append(wanted, in(t.parts.list[i].id))
	}
	if !slices.Contains(wanted, false) {
		return nil
	}
	return wanted
}

// segment is a range of a run's positions that were last used at the same time.
type segment struct{ run, from, to uint32 }

// byRecency divides the runs of the wanted partitions into segments, in the order in which they are worth keeping:
// shared prefixes first, and then the most recently used. Using a block also uses its ancestors, so every segment comes
// after the segments of its ancestors. Dropping from the end of the list therefore always drops leaves.
func (t *Translator) byRecency(wanted []bool) []segment {
	runs := make([]uint32, 0, t.runs.live)
	t.runs.each(func(run uint32, rec *runRecord) {
		if rec.units() > 0 && (wanted == nil || wanted[rec.part]) {
			runs = append(runs, run)
		}
	})
	slices.SortFunc(runs, func(a, b uint32) int { return cmp.Compare(t.runs.at(b).used, t.runs.at(a).used) })
	o := dropOrder{segments: make([]segment, 0, len(runs)), listed: make([]uint32, t.runs.made)}
	t.listShared(&o, runs, wanted)
	for _, run := range runs {
		t.listPath(&o, run, indexer.MaxRunLength)
	}
	return o.segments
}

// dropOrder lists segments, of which the last is dropped first.
type dropOrder struct {
	segments []segment
	listed   []uint32 // by run: the number of its leading positions that are in segments
}

// listShared begins a dropOrder with the shared prefixes of the wanted partitions, whose runs are given. It skips a
// prefix that would take the shared ones above 1/sharedDivisor of the blocks.
func (t *Translator) listShared(o *dropOrder, runs []uint32, wanted []bool) {
	left := 0
	for _, run := range runs {
		left += 4 * t.runs.at(run).units()
	}
	left = min(left, t.blocks.len()) / sharedDivisor
	for _, h := range t.sharedPrefixes(runs) {
		id := t.blocks.find(h)
		if wanted != nil && !wanted[t.runOf(id).part] {
			continue
		}
		path := t.listPath(o, t.blocks.run(id), uint32(t.blocks.pos(id))+1)
		blocks := 0
		for _, s := range path {
			blocks += int(s.to - s.from)
		}
		if blocks <= left {
			left -= blocks
		} else {
			o.unlist(path)
		}
	}
}

// listPath appends the path that ends before position to of a run, from the top down, and returns the new segments. It
// omits the leading part of the path that the order has already.
func (t *Translator) listPath(o *dropOrder, run, to uint32) []segment {
	first := len(o.segments)
	for ; o.listed[run] < to; run, to = t.fork(run) {
		o.segments = append(o.segments, segment{run, o.listed[run], to})
		o.listed[run] = to
	}
	slices.Reverse(o.segments[first:])
	return o.segments[first:]
}

// unlist undoes the latest listPath.
func (o *dropOrder) unlist(path []segment) {
	for _, s := range path {
		o.listed[s.run] = s.from
	}
	o.segments = o.segments[:len(o.segments)-len(path)]
}

// fork returns the run of a run's parent and the position after the parent, or zeros if no parent is mapped.
func (t *Translator) fork(run uint32) (above, to uint32) {
	rec := t.runs.at(run)
	if !rec.hasParent {
		return 0, 0
	}
	id := t.blocks.find(rec.parent)
	if id == 0 || t.runOf(id).part != rec.part {
		return 0, 0
	}
	return t.blocks.run(id), uint32(t.blocks.pos(id)) + 1
}

// shed drops n blocks of the wanted partitions (nil = all) from all their tiers, as an engine evicts: leaves, least
// recently used first.
func (t *Translator) shed(n int, wanted []bool, out *Outcome) {
	defer t.noteShed(t.stats.Held)
	for order := t.byRecency(wanted); n > 0 && len(order) > 0; {
		// A run does not list its units, so finding them takes a scan of the map. Choose enough segments for n blocks,
		// assuming three blocks in each unit. If the units are emptier, the loop scans again.
		first := len(order)
		for expected := 0; expected < n && first > 0; {
			first--
			if s := order[first]; s.from == 0 {
				expected += 3 * t.runs.at(s.run).units()
			}
		}
		units := t.unitsOf(order[first:])
		for _, s := range slices.Backward(order[first:]) {
			if n == 0 {
				break
			}
			if above, _ := t.fork(s.run); above != 0 { // the parent must not seem older once this run is gone
				parent := t.runs.at(above)
				parent.used = max(parent.used, t.runs.at(s.run).used)
			}
			dropped := t.shedTail(units[s.run], int(s.from), n)
			n -= dropped
			out.Shed += dropped
		}
		order = order[:first]
	}
	t.flushRanges()
	t.blocks.fit()
	t.sweepLoose()
}

// unitsOf returns the units of each segment's whole run, ordered by position.
func (t *Translator) unitsOf(segments []segment) map[uint32]*[]uint32 {
	m := &t.blocks
	units := map[uint32]*[]uint32{}
	for _, s := range segments {
		units[s.run] = new([]uint32)
	}
	var run uint32
	var list *[]uint32
	m.eachUnit(func(u uint32) {
		if r := m.run(u << 2); r != run {
			run = r
			list = units[r]
		}
		if list != nil {
			*list = append(*list, u)
		}
	})
	for _, list := range units {
		slices.SortFunc(*list, func(a, b uint32) int { return m.pos(a<<2) - m.pos(b<<2) })
	}
	return units
}

// shedTail drops up to n blocks from the end of a run, but none before position from. It removes the emptied units
// from the run's list.
func (t *Translator) shedTail(units *[]uint32, from, n int) (dropped int) {
	m := &t.blocks
	for i, u := range slices.Backward(*units) {
		live := m.liveBits(u)
		dead := uint32(0)
		for off := 3; off >= max(0, from-m.pos(u<<2)) && dropped < n; off-- {
			if live>>off&1 != 0 {
				h := m.unit(u)[1+off]
				t.copies.forget(h)
				if t.hybrid != nil {
					t.forgetCounts(node{h, u<<2 | uint32(off)}, indexer.AllTiers.Mask())
				}
				dead |= 1 << off
				dropped++
			}
		}
		t.dropTiers(u, dead, indexer.AllTiers.Mask(), true)
		if dead != live {
			break
		}
		*units = (*units)[:i]
	}
	return dropped
}
