package recency

import (
	"bytes"
	"encoding/binary"
	"os"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeebo/xxh3"
)

var recorded = []Order{
	{Incarnation{Group: 1, Slot: 2, ID: 3}, []uint64{7<<32 | 1, 5}},
	{Incarnation{Group: 1, Slot: 4, ID: 1 << 40}, []uint64{9}},
}

func TestFormat1(t *testing.T) {
	data, err := os.ReadFile("testdata/format-1.order")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := Decode(data); err != nil || !reflect.DeepEqual(got, recorded) {
		t.Errorf("decoded %v, %v; want %v", got, err, recorded)
	}
	for i := range data {
		flipped := slices.Clone(data)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{flipped, data[:i]} {
			if got, err := Decode(damaged); err == nil || got != nil {
				t.Errorf("damage at byte %d: decoded %v, %v", i, got, err)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	valid := Encode(recorded...)
	f.Add(valid[:len(valid)-wordBytes])
	f.Fuzz(func(t *testing.T, data []byte) {
		data = binary.LittleEndian.AppendUint64(slices.Clip(data), xxh3.Hash(data))
		if orders, err := Decode(data); err == nil && !bytes.Equal(Encode(orders...), data) {
			t.Errorf("%x decodes to %v, which encodes differently", data, orders)
		}
	})
}

func TestOrdersEndWhenTakenOrExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var orders Orders
		orders.Put(recorded...)
		time.Sleep(keptFor / 2)
		again := Order{recorded[0].Incarnation, []uint64{8}}
		orders.Put(again)
		time.Sleep(keptFor * 3 / 4)
		if got := orders.Take(again.Incarnation); !slices.Equal(got, again.Runs) {
			t.Errorf("took %v, want the later order %v", got, again.Runs)
		}
		if left := orders.All(); len(left) > 0 {
			t.Errorf("%v remain", left)
		}
	})
}
