package translate

import "slices"

// A dump names the parent of each extent, also a removed one, so that its reader can attach the extent when the engine
// stores that parent again. A removed block's hash ends with its unit. Under Config.KeepParents, this file keeps the
// hashes that precede a unit in use.

// hole is a maximal range of a run's freed units.
type hole struct {
	from, to int32  // positions
	last     uint64 // the engine hash at position to-1
}

// runHoles has the holes of each run in ascending order. Engines usually evict from a prompt's end, so it omits the runs
// whose only hole is at their end.
type runHoles struct {
	byRun    map[uint32][]hole // nil without Config.KeepParents
	capacity int               // of all lists
}

// add records freed units. rec must still count them as in use.
func (r *runHoles) add(run uint32, rec *runRecord, freed hole) {
	end := int32(rec.length()+3) &^ 3
	holes, ok := r.byRun[run]
	r.capacity -= cap(holes)
	if !ok {
		used := int32(rec.units()) * 4
		if freed.to == used {
			return
		}
		if used < end {
			holes = []hole{{from: used, to: end}}
		}
	}
	i, _ := slices.BinarySearchFunc(holes, freed.from, func(h hole, from int32) int { return int(h.from - from) })
	j := i
	if i > 0 && holes[i-1].to == freed.from {
		i--
		freed.from = holes[i].from
	}
	if j < len(holes) && holes[j].from == freed.to {
		freed.to, freed.last = holes[j].to, holes[j].last
		j++
	}
	holes = slices.Replace(holes, i, j, freed)
	if holes[0].to == end {
		delete(r.byRun, run)
		return
	}
	if len(holes) < cap(holes)/4 { // most holes have merged
		holes = slices.Clone(holes)
	}
	r.byRun[run] = holes
	r.capacity += cap(holes)
}

func (r *runHoles) reset() {
	if len(r.byRun) > 0 {
		*r = runHoles{byRun: map[uint32][]hole{}}
	}
}

// bytes estimates the memory of the map's entries and of their lists.
func (r *runHoles) bytes() uint64 { return uint64(48*len(r.byRun) + 16*r.capacity) }
