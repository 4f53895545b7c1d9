package translate

import "github.com/kvcluster/kvcluster/indexer"

// taggedPosition identifies one engine hash among several that have the same depth and local hash.
type taggedPosition struct {
	depth int
	local uint64
	tag   uint16
}

// linkInherited rebuilds the links between the parents and children of a hybrid slot, once Inherit has mapped all its
// blocks.
//
// If several engine hashes share a position (rule N6), a dump may name any of them as a run's parent. Checkpoints
// depend on what the groups hold of the true parent, so the path tag in the run's mark selects that parent.
func (t *Translator) linkInherited(parts []Inherited) {
	var last node // the end of the previous extent
	for _, p := range parts {
		var byPosition map[taggedPosition]uint64 // built only when needed
		for i := range p.Extents {
			st := &p.Extents[i]
			if st.Anchor != indexer.HybridAnchor {
				continue
			}
			parent := st.Parent.Engine
			if t.parentIsAmbiguous(st) {
				if byPosition == nil {
					byPosition = t.taggedPositions(p.Extents)
				}
				// If the true parent was evicted, replace another live hash at its position by 0, which no
				// group holds.
				tagged, found := byPosition[taggedPosition{st.Path.Len(), st.Path.Last(1)[0], st.Mark.Tag}]
				if found || t.blocks.find(parent) != 0 {
					parent = tagged
				}
			}
			last = t.linkExtent(st, parent, last)
		}
	}
}

// linkExtent links the blocks of one dumped extent. The extent goes below last, the end of the previous extent, if it
// continues that run, and otherwise below parent. The result is the extent's last block.
func (t *Translator) linkExtent(st *indexer.Extent, parent uint64, last node) node {
	y := t.inheritHybrid()
	blocks := t.scratch.probes(len(st.Engines))
	for i, h := range st.Engines {
		blocks[i].id = t.blocks.find(h)
	}
	if !t.blocks.follows(last.id, blocks[0].id) {
		last = node{hash: parent}
	}
	y.link(st.Parent.Root, last, blocks)
	y.adoptStates(blocks) // they may have checkpoints
	if f, ok := y.forks.byChild[st.Engines[0]]; ok {
		f.inherited = true
		y.forks.byChild[st.Engines[0]] = f
	}
	return y.nodeAt(blocks[len(blocks)-1].id)
}

// isTrueParent reports whether the parent to which a mapped node is linked is the one that the engine named.
// Only the path tags can confirm an inherited link, and those of a loose block never do.
func (y *hybrid) isTrueParent(parent, n node) bool {
	if y.blocks.follows(parent.id, n.id) || !y.forks.byChild[n.hash].inherited {
		return true
	}
	return parent.id != 0 && mixTag(y.blocks.tag(parent.id), n.hash) == y.blocks.tag(n.id)
}

// parentIsAmbiguous reports whether the parent named by the dump is unmapped or has the wrong path tag.
func (t *Translator) parentIsAmbiguous(st *indexer.Extent) bool {
	hasParentTag := st.Path != nil && st.Start == 0 && st.Mark.Set
	if !hasParentTag || t.isLoose(st.Parent.Engine) {
		return false
	}
	id := t.blocks.find(st.Parent.Engine)
	return id == 0 || t.blocks.tag(id) != st.Mark.Tag
}

// taggedPositions indexes the hashes of a partition's dump by position and path tag. It omits loose blocks.
func (t *Translator) taggedPositions(extents []indexer.Extent) map[taggedPosition]uint64 {
	out := map[taggedPosition]uint64{}
	for _, st := range extents {
		if st.Anchor != indexer.HybridAnchor {
			continue
		}
		for i, h := range st.Engines {
			if !t.isLoose(h) {
				out[taggedPosition{st.Path.Len() + i + 1, st.Locals[i], t.blocks.tag(t.blocks.find(h))}] = h
			}
		}
	}
	return out
}
