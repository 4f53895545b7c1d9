package receive

import (
	"iter"

	"github.com/kvcluster/kvcluster/indexer"
)

// UnreadableIn appends the slots that Unreadable would report now for at least one of the
// partitions, each once. It loads a slot's state once rather than once per partition.
func (o *Owner) UnreadableIn(dst []indexer.Slot, index uint64, g indexer.GroupID, partitions []indexer.PartitionID, incarnations iter.Seq2[indexer.Slot, uint64]) []indexer.Slot {
	if len(partitions) == 0 {
		return dst
	}
	type candidate struct {
		number indexer.Slot
		slot   *slot
		epoch  uint64
	}
	var candidates []candidate
	gr := at(&o.table.groups, int(g))
	for s, incarnation := range incarnations {
		var sl *slot
		if gr != nil && !o.suspended.Load() {
			sl = gr.slot(s)
		}
		if sl == nil || sl.incarnation.Load() != incarnation {
			dst = append(dst, s)
		} else {
			candidates = append(candidates, candidate{s, sl, sl.epoch.Load()})
		}
	}
	if len(candidates) == 0 {
		return dst
	}
	check := o.newReadCheck(^uint64(0), index)
	for _, p := range partitions {
		c, left := at(&gr.columns, int(p)), candidates[:0]
		for _, x := range candidates {
			var r *record
			if c != nil {
				r = c.record(x.number)
			}
			if r != nil && (r.epoch.Load() == x.epoch && x.epoch <= index && check.knownCurrent(r.state.Load()) || check.readable(x.slot, r)) {
				left = append(left, x)
			} else {
				dst = append(dst, x.number)
			}
		}
		candidates = left
	}
	return dst
}

// knownCurrent reports whether a replica is open and its carrier is cached as current. Unlike
// current, it is inlined.
func (n *readCheck) knownCurrent(s state) bool {
	return phase(s) == open && n.currents>>carrierOf(s)&1 != 0
}
