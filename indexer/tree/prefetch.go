package tree

import (
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/cpucache"
)

// prefetch starts to load the tree, the replica and the first run of each frame. Applying a small frame follows that
// chain of pointers through cold memory, and does little else. Each pass here takes one step for all frames, so that
// their cache misses overlap. It changes nothing, and skips what does not exist yet.
func (l *Lane) prefetch(frames []indexer.Frame) {
	if len(frames) < 2 {
		return
	}
	var trees [batchFrames]*tree
	var replicas [batchFrames]*replicaRecord
	var runs [batchFrames]uint32
	for i, f := range frames {
		trees[i] = l.trees[treeKey{lo(f[1]), hi(f[1])}]
		cpucache.Prefetch(trees[i])
	}
	for i, f := range frames {
		if t, slot := trees[i], int(lo(f[2])); t != nil && slot < len(t.replicas) {
			cpucache.Prefetch(&t.replicas[slot])
			cpucache.Prefetch(&t.heldBy[slot])
		}
	}
	for i, f := range frames {
		if t, slot := trees[i], int(lo(f[2])); t != nil && slot < len(t.replicas) && t.replicas[slot] != 0 {
			replicas[i] = (*replicaRecord)(l.arena.at(t.replicas[slot]))
			cpucache.Prefetch(replicas[i])
			runs[i] = firstRun(f)
		}
	}
	for i, c := range replicas[:len(frames)] {
		if c != nil {
			cpucache.Prefetch(l.directoryWord(c, runs[i]))
		}
	}
	for i, c := range replicas[:len(frames)] {
		if c != nil {
			cpucache.Prefetch(l.runPiece(c, runs[i]))
		}
	}
}

// firstRun returns the run that a frame's first operation names, or 0.
func firstRun(f indexer.Frame) uint32 {
	var op indexer.Op
	if f.Next(0, &op); op.NumRanges() > 0 {
		return uint32(op.Range(0).Run())
	}
	return uint32(op.Run)
}
