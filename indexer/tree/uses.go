package tree

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/indexer"
)

// sampledSlots bounds the slots of one sample, because each costs its lane a scan of the replica's runs.
const sampledSlots = 4

// useSampler passes one match from a Reader to NextUses. Any other match costs one atomic load.
type useSampler struct {
	wanted  atomic.Bool
	samples chan []matchEnd // holds one
}

// matchEnd is the position of the last block that a query matched in a slot. The chain may have been freed since,
// so its ref is only compared.
type matchEnd struct {
	lane   int
	tree   treeKey
	slot   indexer.Slot
	chain  ref
	offset uint32
}

// NextUses implements indexer.Index.
func (x *Index) NextUses(ctx context.Context) ([]indexer.Use, error) {
	x.uses.wanted.Store(true)
	var ends []matchEnd
	select {
	case ends = <-x.uses.samples:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	var uses []indexer.Use
	for _, end := range ends {
		err := x.do(ctx, end.lane, func(l *Lane) {
			if engine, held := l.engineHashAt(end); held {
				uses = append(uses, indexer.Use{Group: indexer.GroupID(end.tree.group), Slot: end.slot, Engine: engine})
			}
		})
		if err != nil {
			return nil, err
		}
	}
	return uses, nil
}

// offerSample passes a match to NextUses, unless it is empty or another Reader was first.
func (r *Reader) offerSample(q indexer.Query, scores indexer.Table) {
	slots, depth := bestSlots(scores)
	if depth == 0 || !r.uses.wanted.CompareAndSwap(true, false) {
		return
	}
	rand.Shuffle(len(slots), func(i, j int) { slots[i], slots[j] = slots[j], slots[i] })
	q.Locals = q.Locals[:min(int(depth), len(q.Locals))]
	var ends []matchEnd
	for _, slot := range slots[:min(len(slots), sampledSlots)] {
		lane := laneOf(q.Group, q.Partition, slot, len(r.lanes))
		r.matchLane(r.lanes[lane], &q, walkPlan{}, &r.result)
		if len(r.hops) > 0 {
			last := r.hops[len(r.hops)-1]
			tree := treeKey{uint32(q.Group), uint32(q.Partition)}
			ends = append(ends, matchEnd{lane: lane, tree: tree, slot: slot, chain: last.chain, offset: last.extent - 1})
		}
	}
	select {
	case r.uses.samples <- ends:
	default: // a cancelled call has left its sample
	}
}

// bestSlots returns the slots with the longest match over all tiers, and its length.
func bestSlots(scores indexer.Table) (slots []indexer.Slot, longest uint32) {
	for i := range scores {
		longest = max(longest, scores[i].Depth[indexer.NumTiers-1])
	}
	for i := range scores {
		if scores[i].Depth[indexer.NumTiers-1] == longest {
			slots = slices.AppendSeq(slots, scores[i].Slots)
		}
	}
	return slots, longest
}

// engineHashAt searches the slot's runs, because the chain has the engine hashes of only its first holder.
func (l *Lane) engineHashAt(end matchEnd) (engine uint64, held bool) {
	t := l.trees[end.tree]
	if t == nil || int(end.slot) >= len(t.replicas) || t.replicas[end.slot] == 0 {
		return 0, false
	}
	replica := l.replicaOf(t, uint32(end.slot))
	for number := range uint32(len(l.directory(replica))) * chunkRuns {
		run := l.findRun(replica, number)
		if run == nil {
			continue
		}
		for _, p := range l.pieces(run) {
			if p.chain() == end.chain && p.off() <= end.offset && end.offset < p.off()+p.n() {
				return l.appendEngines(nil, end.tree, number, p)[end.offset-p.off()], true
			}
		}
	}
	return 0, false
}
