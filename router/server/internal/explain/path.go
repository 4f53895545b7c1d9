package explain

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/server/internal/score"
)

// explainedPath is one hashing of the prompt, as the rank holds it.
type explainedPath struct {
	locals []uint64             // local hash of each block
	states []indexer.BlockState // of each block
	walk   score.Depths         // the score that /query gives it
	limit  *cause               // why the walk ends at a block that is held, if it does
}

var (
	partialChunk = &cause{"partial_chunk", "the block is held in a lower tier, but the engine loads only whole chunks and the prompt does not match one to its end"}
	noCheckpoint = &cause{"no_checkpoint", "the block is held, but a sliding-window or Mamba cache group has no state from which the engine could resume at or after it"}
)

// readBestPath returns the hashing of the prompt with the longest score.
func (e explainer) readBestPath() (best explainedPath) {
	for _, locals := range e.scorer.Paths(e.Group, &e.Prompt) {
		if p := e.readPath(locals); best.states == nil || p.walk.Longest() > best.walk.Longest() {
			best = p
		}
	}
	return best
}

// readSequence follows sequence hashes as far as one of the group's trees has them. No rank has stored the blocks
// after that, and their local hashes are unknown.
func (e explainer) readSequence(sequence []uint64) explainedPath {
	if len(sequence) == 0 {
		return explainedPath{}
	}
	first := e.scorer.Query(e.Group, sequence)
	q := indexer.SequenceQuery{Group: first.Group, Partition: first.Partition, Sequence: sequence}
	locals := e.scorer.AppendPath(nil, q)
	if e.Group.Traits.Hybrid {
		q.Anchor = indexer.HybridAnchor
		if hybrid := e.scorer.AppendPath(nil, q); len(hybrid) > len(locals) {
			locals = hybrid
		}
	}
	p := e.readPath(locals)
	p.locals = append(p.locals, make([]uint64, len(sequence)-len(p.locals))...)
	p.states = append(p.states, make([]indexer.BlockState, len(sequence)-len(p.states))...)
	return p
}

// readPath reads a path in the group's hybrid tree if the rank has used that, and otherwise in the plain one.
func (e explainer) readPath(locals []uint64) explainedPath {
	if len(locals) == 0 {
		return explainedPath{}
	}
	traits := score.GroupTraits(e.Group)
	q := e.scorer.Query(e.Group, locals)
	if traits.Hybrid {
		hybrid := q
		hybrid.Anchor = indexer.HybridAnchor
		states := e.readStates(hybrid)
		if slices.ContainsFunc(states, func(b indexer.BlockState) bool { return b.Tiers != 0 || b.Evicted }) {
			return hybridPath(locals, states, traits)
		}
	}
	return plainPath(locals, e.readStates(q), traits)
}

func plainPath(locals []uint64, states []indexer.BlockState, traits indexer.Traits) explainedPath {
	held := tierWalk(states)
	p := explainedPath{locals: locals, states: states, walk: traits.WholeChunks(held)}
	if p.walk != held {
		p.limit = partialChunk
	}
	return p
}

func hybridPath(locals []uint64, states []indexer.BlockState, traits indexer.Traits) explainedPath {
	p := explainedPath{locals: locals, states: states, walk: traits.Resumed(indexer.Resumable(states))}
	for i := range states { // the other tiers stand for checkpoints
		states[i].Tiers &= indexer.Device.Mask() | indexer.Host.Mask()
	}
	if end := int(p.walk.Longest()); end < len(states) && states[end].Tiers != 0 {
		p.limit = noCheckpoint
	}
	return p
}

// readStates returns the block states of a path for the rank's incarnation. It reports no block as held or
// evicted unless that incarnation holds the slot both in the current view and at the read's pin.
func (e explainer) readStates(q indexer.Query) []indexer.BlockState {
	rank := &e.Rank
	states := e.scorer.Explain(q, indexer.Slot(rank.Slot), nil)
	g, ok := e.node.View().GroupByID(uint32(q.Group))
	if ok && rank.Incarnation <= e.scorer.Pin() {
		if h, live := g.Holder(rank.Slot); live && h.Incarnation == rank.Incarnation {
			return states
		}
	}
	for i := range states {
		states[i].Tiers = 0
		states[i].Evicted = false
	}
	return states
}

// tierWalk returns the depth that each tier reaches when it continues where the previous tier ended.
func tierWalk(states []indexer.BlockState) (d score.Depths) {
	at := 0
	for t := range d {
		for at < len(states) && states[at].Tiers.Has(indexer.Tier(t)) {
			at++
		}
		d[t] = uint32(at)
	}
	return d
}
