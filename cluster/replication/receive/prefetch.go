package receive

import "github.com/kvcluster/kvcluster/indexer/cpucache"

// prefetchItems is how many items a worker looks ahead. A CPU has about as many cache misses in flight.
const prefetchItems = 16

// prefetch starts to load the slots and records of the next frames in items. They are cold, and handling a small frame
// does little else. The lookups here do not depend on each other, so their cache misses overlap.
func (w *sessionWorker) prefetch(items []uint64) {
	var slots [prefetchItems]*slot
	var records [prefetchItems]*record
	n := 0
	for ; n < prefetchItems && len(items) > 0; n++ {
		var payload []byte
		_, payload, _, items = nextItem(items)
		if h, ok := w.decoder.Peek(payload); ok {
			if g := at(&w.o.table.groups, int(h.Group)); g != nil {
				slots[n] = g.slot(h.Slot)
				records[n] = g.record(h.Partition, h.Slot)
			}
		}
		cpucache.Prefetch(slots[n])
		cpucache.Prefetch(records[n])
	}
	for _, sl := range slots[:n] {
		if sl != nil {
			cpucache.Prefetch(sl.head)
		}
	}
}
