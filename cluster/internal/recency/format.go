package recency

import (
	"bytes"
	"encoding/binary"
	"errors"

	"github.com/zeebo/xxh3"
)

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
