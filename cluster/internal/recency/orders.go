// Package recency carries the order in which a slot's runs were used from one translator to its heir: by RPC in a
// handover, and in a file across a restart. Replicas hold no times, so an heir would otherwise drop blocks at random.
//
// An order is only a hint. A lost or outdated one changes which blocks a full node drops, and nothing else.
package recency

import (
	"sync"
	"time"
)

// keptFor outlasts the longest handover. An order remains if another node has adopted its slot.
const keptFor = 10 * time.Minute

// Incarnation is the key of an order.
type Incarnation struct {
	Group, Slot uint32
	ID          uint64
}

// Order is the result of translate.Translator.OrderOfUse for one incarnation.
type Order struct {
	Incarnation
	Runs []uint64
}

// Orders holds the orders that wait for an heir. The zero value is empty. It is safe for concurrent use.
type Orders struct {
	mu      sync.Mutex
	waiting map[Incarnation]waitingOrder
}

type waitingOrder struct {
	runs   []uint64
	expiry *time.Timer
}

// Put adds orders, and replaces earlier ones of the same incarnations.
func (o *Orders) Put(orders ...Order) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.waiting == nil {
		o.waiting = map[Incarnation]waitingOrder{}
	}
	for _, order := range orders {
		key := order.Incarnation
		o.takeLocked(key)
		o.waiting[key] = waitingOrder{order.Runs, time.AfterFunc(keptFor, func() { o.Take(key) })}
	}
}

// Take removes an incarnation's order, and returns its runs or nil.
func (o *Orders) Take(key Incarnation) []uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.takeLocked(key)
}

func (o *Orders) takeLocked(key Incarnation) []uint64 {
	order, found := o.waiting[key]
	if found {
		order.expiry.Stop()
		delete(o.waiting, key)
	}
	return order.runs
}

// All returns the waiting orders.
func (o *Orders) All() (orders []Order) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for key, order := range o.waiting {
		orders = append(orders, Order{key, order.runs})
	}
	return orders
}
