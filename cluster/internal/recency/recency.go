// Package recency carries the order in which a slot's runs were used from one translator to its heir: by RPC in a
// handover, and in a file across a restart. Replicas hold no times, so an heir would otherwise drop blocks at random.
//
// An order is only a hint. A lost or outdated one changes which blocks a full node drops, and nothing else.
package recency

import (
	"bytes"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"github.com/zeebo/xxh3"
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

// Format 1 is the same in the file and in the RPC. Numbers are little-endian, and widths are in bits.
//
//	"KVCUSE1\n"
//	for each order:  group (32) | slot (32) | incarnation (64) | number of runs (64)
//	                 for each run, the oldest first:  run number (32) | partition (32)
//	XXH3-64 of all preceding bytes
const (
	magic     = "KVCUSE1\n"
	wordBytes = 8
)

var (
	errFormat  = errors.New("the order of use has an unknown format")
	errDamaged = errors.New("the order of use is damaged")
)

// Encode returns the orders in format 1.
func Encode(orders ...Order) []byte {
	data := []byte(magic)
	for _, order := range orders {
		data = binary.LittleEndian.AppendUint32(data, order.Group)
		data = binary.LittleEndian.AppendUint32(data, order.Slot)
		data = binary.LittleEndian.AppendUint64(data, order.ID)
		data = binary.LittleEndian.AppendUint64(data, uint64(len(order.Runs)))
		for _, run := range order.Runs {
			data = binary.LittleEndian.AppendUint64(data, run)
		}
	}
	return binary.LittleEndian.AppendUint64(data, xxh3.Hash(data))
}

// Decode is the inverse of Encode.
func Decode(data []byte) ([]Order, error) {
	if !bytes.HasPrefix(data, []byte(magic)) {
		return nil, errFormat
	}
	end := len(data) - wordBytes
	if end < len(magic) || xxh3.Hash(data[:end]) != binary.LittleEndian.Uint64(data[end:]) {
		return nil, errDamaged
	}
	var orders []Order
	for body := bytes.NewReader(data[len(magic):end]); body.Len() > 0; {
		var head struct {
			Incarnation
			Runs uint64
		}
		if binary.Read(body, binary.LittleEndian, &head) != nil || head.Runs > uint64(body.Len()/wordBytes) {
			return nil, errDamaged
		}
		order := Order{head.Incarnation, make([]uint64, head.Runs)}
		if binary.Read(body, binary.LittleEndian, order.Runs) != nil {
			return nil, errDamaged
		}
		orders = append(orders, order)
	}
	return orders, nil
}
