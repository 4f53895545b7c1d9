package wire_test

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"testing"
	"unsafe"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

var incarnation = wire.SlotIncarnation{Group: 3, Slot: 70_000, Incarnation: 1 << 40}

func header() indexer.Header {
	return indexer.Header{Group: incarnation.Group, Partition: 17, Slot: incarnation.Slot, Incarnation: incarnation.Incarnation, AssignmentEpoch: 9, Sequence: 1234}
}

func frame(clear bool) indexer.Frame {
	var b indexer.FrameBuilder
	b.Reset(header())
	if clear {
		b.Clear(indexer.AllTiers)
	}
	l, e := b.Store(indexer.Host, 4, 0, indexer.Parent{}, 3)
	copy(l, []uint64{1, 2, 3})
	copy(e, []uint64{11, 12, 13})
	b.Drop(indexer.Host, indexer.MakeRange(4, 1, 1))
	return b.Frame()
}

// samples returns one message of each kind, both encoded and decoded.
func samples() map[string]struct {
	bytes []byte
	want  wire.Message
} {
	parts := []indexer.PartitionID{5, 0, 1023}
	cursor := wire.Cursor{SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 77, Digest: 1 << 63}
	positions := []wire.AppliedPosition{{Partition: 3, AssignmentEpoch: 7, Sequence: 1 << 40}, {Partition: 1023, AssignmentEpoch: 8}}
	f, g := frame(false), frame(true)
	type sample = struct {
		bytes []byte
		want  wire.Message
	}
	return map[string]sample{
		"frame": {wire.AppendFrame(nil, f),
			wire.Message{Kind: wire.KindFrame, Frame: f, SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 1234}},
		"packed": {wire.NewPacker(0).AppendFrame(nil, f),
			wire.Message{Kind: wire.KindFrame, Frame: f, SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 1234}},
		"resync first": {wire.AppendResync(nil, true, false, g),
			wire.Message{Kind: wire.KindResync, First: true, Frame: g, SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 1234}},
		"resync last": {wire.AppendResync(nil, false, true, f),
			wire.Message{Kind: wire.KindResync, Last: true, Frame: f, SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 1234}},
		"resync in one": {wire.AppendResync(nil, true, true, g),
			wire.Message{Kind: wire.KindResync, First: true, Last: true, Frame: g, SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 1234}},
		"open": {wire.AppendOpen(nil, incarnation, 9, parts),
			wire.Message{Kind: wire.KindOpen, SlotIncarnation: incarnation, AssignmentEpoch: 9, Partitions: parts}},
		"close": {wire.AppendClose(nil, incarnation, 9, parts[:2]),
			wire.Message{Kind: wire.KindClose, SlotIncarnation: incarnation, AssignmentEpoch: 9, Partitions: parts[:2]}},
		"carry": {wire.AppendCarry(nil, incarnation, 9, positions),
			wire.Message{Kind: wire.KindCarry, SlotIncarnation: incarnation, AssignmentEpoch: 9, AppliedPositions: positions}},
		"fence": {wire.AppendFence(nil, 1<<50, incarnation, parts[:1]),
			wire.Message{Kind: wire.KindFence, SlotIncarnation: incarnation, Token: 1 << 50, Partitions: parts[:1]}},
		"cursor": {wire.AppendCursor(nil, cursor),
			wire.Message{Kind: wire.KindCursor, SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 77, Digest: 1 << 63}},
	}
}

// at copies b to an address that is off bytes past a multiple of 8.
func at(b []byte, off int) []byte {
	w := make([]uint64, len(b)/8+2)
	all := unsafe.Slice((*byte)(unsafe.Pointer(&w[0])), len(w)*8)
	return all[off : off+copy(all[off:], b)]
}

func TestMessages(t *testing.T) {
	for name, s := range samples() {
		for off := range 8 {
			got, err := wire.Decode(at(s.bytes, off))
			if err != nil || !reflect.DeepEqual(got, s.want) {
				t.Errorf("%s at %d: %+v, %v, want %+v", name, off, got, err, s.want)
			}
		}
		if len(s.bytes)%8 != 0 && s.bytes[0] != packed {
			t.Errorf("%s has %d bytes", name, len(s.bytes))
		}
	}
	if got := len(wire.AppendFrame(nil, frame(false))); got != 8*len(frame(false))+8 {
		t.Errorf("frame has %d bytes", got)
	}
	m, err := wire.Decode(samples()["cursor"].bytes)
	if want := (wire.Cursor{SlotIncarnation: incarnation, AssignmentEpoch: 9, Sequence: 77, Digest: 1 << 63}); err != nil || m.Cursor() != want {
		t.Errorf("cursor %+v, want %+v", m.Cursor(), want)
	}
}

// TestDecodeInPlace checks that decoding an aligned payload neither copies nor allocates. Carry messages and
// packed frames are exempt; TestPacked covers the latter.
func TestDecodeInPlace(t *testing.T) {
	for name, s := range samples() {
		b := at(s.bytes, 0)
		if s.want.AppliedPositions != nil || b[0] == packed {
			continue
		}
		if n := testing.AllocsPerRun(20, func() {
			if _, err := wire.Decode(b); err != nil {
				t.Fatal(err)
			}
		}); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
	b := at(wire.AppendFrame(nil, frame(false)), 0)
	m, err := wire.Decode(b)
	if err != nil || unsafe.Pointer(&m.Frame[0]) != unsafe.Pointer(&b[8]) {
		t.Errorf("frame was copied: %v", err)
	}
}

// TestMalformed corrupts each message in one place.
func TestMalformed(t *testing.T) {
	all := samples()
	for name, corrupt := range map[string]func() []byte{
		"empty":                        func() []byte { return nil },
		"half a head":                  func() []byte { return all["open"].bytes[:4] },
		"kind 0":                       func() []byte { return make([]byte, 8) },
		"kind 8":                       func() []byte { return edit(all["cursor"].bytes, 0, 8) },
		"short positions":              func() []byte { b := all["carry"].bytes; return b[:len(b)-8] },
		"position of no partition":     func() []byte { return edit(all["carry"].bytes, 8+24+2, 1) },
		"no positions":                 func() []byte { return wire.AppendCarry(nil, incarnation, 9, nil) },
		"flags of a frame":             func() []byte { return edit(all["frame"].bytes, 1, 1) },
		"unknown flag":                 func() []byte { return edit(all["resync last"].bytes, 1, 4) },
		"reserved bytes":               func() []byte { return edit(all["frame"].bytes, 2, 1) },
		"count of a frame":             func() []byte { return edit(all["frame"].bytes, 4, 1) },
		"count of a cursor":            func() []byte { return edit(all["cursor"].bytes, 4, 1) },
		"short frame":                  func() []byte { return all["frame"].bytes[:40] },
		"cut frame":                    func() []byte { b := all["frame"].bytes; return b[:len(b)-8] },
		"odd length":                   func() []byte { b := all["frame"].bytes; return b[:len(b)-3] },
		"frame version":                func() []byte { return edit(all["frame"].bytes, 8+20, 9) },
		"resync without clear":         func() []byte { return wire.AppendResync(nil, true, true, frame(false)) },
		"resync of one tier":           func() []byte { return edit(all["resync first"].bytes, 8+48+1, 0) },
		"resync of a header":           func() []byte { return append(edit(all["resync first"].bytes, 8, 6)[:56:56], []byte{}...) },
		"no partitions":                func() []byte { return wire.AppendOpen(nil, incarnation, 1, nil) },
		"too few partitions":           func() []byte { return edit(all["open"].bytes, 4, 1) },
		"more than there are":          func() []byte { return edit(all["open"].bytes, 4, 5) },
		"far more than can be":         func() []byte { return edit(all["open"].bytes, 7, 0xff) },
		"behind the last":              func() []byte { b := all["open"].bytes; return edit(b, len(b)-1, 1) },
		"too many":                     func() []byte { return wire.AppendClose(nil, incarnation, 1, make([]indexer.PartitionID, 1<<16+2)) },
		"short cursor":                 func() []byte { return all["cursor"].bytes[:40] },
		"long cursor":                  func() []byte { return append(slices.Clone(all["cursor"].bytes), make([]byte, 8)...) },
		"list without its incarnation": func() []byte { return all["close"].bytes[:24] },
	} {
		if m, err := wire.Decode(corrupt()); !errors.Is(err, wire.ErrMessage) {
			t.Errorf("%s: %+v, %v, want %v", name, m, err, wire.ErrMessage)
		}
	}
}

func edit(b []byte, i int, v byte) []byte {
	b = slices.Clone(b)
	b[i] = v
	return b
}

// reencode encodes a decoded message again.
func reencode(m *wire.Message) []byte {
	switch m.Kind {
	case wire.KindFrame:
		return wire.AppendFrame(nil, m.Frame)
	case wire.KindResync:
		return wire.AppendResync(nil, m.First, m.Last, m.Frame)
	case wire.KindOpen:
		return wire.AppendOpen(nil, m.SlotIncarnation, m.AssignmentEpoch, m.Partitions)
	case wire.KindClose:
		return wire.AppendClose(nil, m.SlotIncarnation, m.AssignmentEpoch, m.Partitions)
	case wire.KindFence:
		return wire.AppendFence(nil, m.Token, m.SlotIncarnation, m.Partitions)
	case wire.KindCarry:
		return wire.AppendCarry(nil, m.SlotIncarnation, m.AssignmentEpoch, m.AppliedPositions)
	}
	return wire.AppendCursor(nil, m.Cursor())
}

// FuzzDecode checks that any input either fails or, unless it is packed, encodes back to the same bytes.
func FuzzDecode(f *testing.F) {
	for _, s := range samples() {
		f.Add(s.bytes)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for off := range 2 {
			m, err := wire.Decode(at(b, 4*off))
			if err != nil {
				if !errors.Is(err, wire.ErrMessage) {
					t.Errorf("error %v", err)
				}
				continue
			}
			if got := reencode(&m); b[0] != packed && !bytes.Equal(got, b) {
				t.Errorf("%x is %+v, which is %x", b, m, got)
			}
		}
	})
}
