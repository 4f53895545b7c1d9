package translate

import (
	"cmp"
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
)

// Names is a copy of a slot's engine hashes by name. It completes the dump of an index that omits engine hashes.
// It is not safe for concurrent use.
type Names struct {
	units   []namedUnit
	sorted  bool
	parents map[indexer.Name]uint64 // by the name of their child: those of the runs, and those in holes
}

type namedUnit struct {
	first indexer.Name
	keys  [4]uint64
}

// Names copies the map between two batches. It leaves the sorting to Resolve, which may run on another goroutine.
func (t *Translator) Names() *Names {
	n := &Names{units: make([]namedUnit, 0, t.blocks.count/4+t.runs.live), parents: make(map[indexer.Name]uint64, t.runs.live)}
	t.blocks.eachUnit(func(u uint32) {
		unit := t.blocks.unit(u)
		first := t.firstName(t.runOf(u<<2)) + indexer.Name(unitPos(unit[0]))
		n.units = append(n.units, namedUnit{first, [4]uint64(unit[1:])})
	})
	t.runs.each(func(_ uint32, rec *runRecord) { n.parents[t.firstName(rec)] = rec.parent })
	for run, holes := range t.holes.byRun {
		rec := t.runs.at(run)
		for _, h := range holes {
			if int(h.to) < rec.length() {
				n.parents[t.firstName(rec)+indexer.Name(h.to)] = h.last
			}
		}
	}
	return n
}

func (t *Translator) firstName(rec *runRecord) indexer.Name {
	return indexer.NameOf(t.parts.list[rec.part].id, rec.name(), 0)
}

// Resolve replaces the names in an extent of blocks by their engine hashes. The extent must be from the same
// moment as the copy, and the translator must have had Config.KeepParents.
func (n *Names) Resolve(x *indexer.Extent) {
	if !n.sorted {
		slices.SortFunc(n.units, func(a, b namedUnit) int { return cmp.Compare(a.first, b.first) })
		n.sorted = true
	}
	first := indexer.Name(x.Engines[0])
	switch parent := indexer.Name(x.Parent.Engine); {
	case x.Parent.Root:
	case parent != indexer.NoName:
		x.Parent.Engine = n.keysFrom(parent)[0]
	default:
		var ok bool
		if x.Parent.Engine, ok = n.parents[first]; !ok {
			x.Parent.Engine = n.keysFrom(first - 1)[0]
		}
	}
	for i := 0; i < len(x.Engines); {
		i += copy(x.Engines[i:], n.keysFrom(first+indexer.Name(i)))
	}
}

// keysFrom returns the engine hashes from a name to the end of its unit. They are 0 if the unit has been freed.
func (n *Names) keysFrom(name indexer.Name) []uint64 {
	i, found := slices.BinarySearchFunc(n.units, name&^3, func(u namedUnit, first indexer.Name) int { return cmp.Compare(u.first, first) })
	if !found {
		return make([]uint64, 4-name&3)
	}
	return n.units[i].keys[name&3:]
}
