package dynamo

import (
	"slices"

	"github.com/kvcluster/kvcluster/indexer/event"
)

// parentsFirst reorders a dump so that each store follows the store of its parent. A dump lists the lower tiers
// as single blocks in no order, and a translator keeps only a bounded number of orphans. No store moves across a
// removal.
func parentsFirst(events []event.Event) {
	for len(events) > 0 {
		n := slices.IndexFunc(events, func(ev event.Event) bool { return ev.Kind != event.Stored })
		if n < 0 {
			n = len(events)
		}
		if n > 1 {
			orderStores(events[:n])
		}
		events = events[min(n+1, len(events)):]
	}
}

func orderStores(stores []event.Event) {
	const absent = -1
	storeOf := make(map[uint64]int, len(stores)) // by parent: the first store that has that block
	for i := range stores {
		if stores[i].HasParent {
			storeOf[stores[i].Parent] = absent
		}
	}
	for i := range stores {
		for _, h := range stores[i].Hashes {
			if storeOf[h] == absent {
				storeOf[h] = i
			}
		}
	}
	ordered, taken := make([]event.Event, 0, len(stores)), make([]bool, len(stores))
	for i := range stores {
		from := len(ordered)
		for at := i; at != absent && !taken[at]; at = storeOf[stores[at].Parent] {
			ordered, taken[at] = append(ordered, stores[at]), true
			if !stores[at].HasParent {
				break
			}
		}
		slices.Reverse(ordered[from:])
	}
	copy(stores, ordered)
}
