package member

import (
	"math"
	"slices"

	"github.com/kvcluster/kvcluster/cluster/copywire"
	"github.com/kvcluster/kvcluster/cluster/internal/budget"
	"github.com/kvcluster/kvcluster/cluster/internal/buffers"
	"github.com/kvcluster/kvcluster/cluster/snapshot"
)

// This file fits transfers and snapshots into the memory budget.

// measure returns the process's memory now. Unlike ingest's Usage, it is valid during startup and shutdown.
func (m *Member) measure() (u budget.Usage) {
	if p := m.cfg.Ingest.Process; p != nil {
		u.Budget, u.Needed = p.Memory()
	}
	return u
}

// freeIn returns the bytes that a node can allocate before it drops blocks.
func freeIn(u budget.Usage) int64 {
	if u.Budget == 0 {
		return math.MaxInt64
	}
	return int64(u.Usable()) - int64(u.Needed)
}

// freeForBuffers implements buffers.Pool.Free. The garbage collector needs half as much again as a buffer.
func (m *Member) freeForBuffers() int64 {
	var u budget.Usage
	if manager := m.ingest.Load(); manager != nil {
		u = manager.Usage()
	}
	if u.Budget == 0 { // adoptions may begin before the first sample
		u = m.measure()
	}
	return freeIn(u) / 3 * 2
}

// freeForSnapshot adds half of the reserve above Usage.Usable, so that a full node can write a snapshot, and keep
// all of it after a restart.
func (m *Member) freeForSnapshot() int64 {
	u := m.measure()
	return freeIn(u) + int64(u.Budget-u.Usable())/2
}

// largestSavedSlot returns the size limit for the next slot of a snapshot.
func (m *Member) largestSavedSlot() int {
	return int(min(max(m.freeForSnapshot()/buffers.Encoding*buffers.Dumped, buffers.Piece), snapshot.MaxSlotBytes))
}

// excessSlots returns the loaded slots that the budget cannot hold. Those start over, all at once, so if there are
// any, more are given up to leave memory for their replays.
func (m *Member) excessSlots(slots []snapshot.Kept, owners int) []copywire.SlotLife {
	if len(withoutTranslators(slots, owners, 0, m.freeForSnapshot())) == 0 {
		return nil
	}
	u := m.measure()
	return withoutTranslators(slots, owners, m.index.Stats().Reserved, int64(budget.TightFill*float64(u.Usable()))-int64(u.Needed))
}

// withoutTranslators returns the loaded slots to give up, so that the translators of the others fit into free bytes.
// No block can be dropped until its translator is built. The slots take indexBytes, and each has the given number of owners, of
// which about one ingests it. The last slots go first, so that all nodes tend to give up the same.
func withoutTranslators(slots []snapshot.Kept, owners int, indexBytes uint64, free int64) (out []copywire.SlotLife) {
	blocks, translated := 0.0, buffers.Translated/float64(owners)
	for _, k := range slots {
		blocks += float64(k.Blocks)
	}
	excess := blocks*translated - float64(free)
	for _, k := range slices.Backward(slots) {
		if excess > 0 && k.Blocks > 0 {
			out = append(out, k.SlotLife)
			excess -= float64(k.Blocks) * (translated + float64(indexBytes)/blocks)
		}
	}
	return out
}
