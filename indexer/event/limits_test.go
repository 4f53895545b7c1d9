package event

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// allocated returns the number of bytes that fn allocated.
func allocated(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// TestLengthBombs puts an oversized length header in every place that can hold a value. The decoder must
// reject the payload without allocating for the claimed length.
func TestLengthBombs(t *testing.T) {
	bombs := map[string]string{
		"array16": "\xdc\xff\xff", "array32": "\xdd\xff\xff\xff\xff", "map16": "\xde\xff\xff", "map32": "\xdf\xff\xff\xff\xff",
		"bin8": "\xc4\xff", "bin16": "\xc5\xff\xff", "bin32": "\xc6\xff\xff\xff\xff",
		"str8": "\xd9\xff", "str16": "\xda\xff\xff", "str32": "\xdb\xff\xff\xff\xff",
		"ext8": "\xc7\xff\x01", "ext16": "\xc8\xff\xff\x01", "ext32": "\xc9\xff\xff\xff\xff\x01",
		"array32 half": "\xdd\x80\x00\x00\x00", "map32 half": "\xdf\x80\x00\x00\x00", "array32 cut": "\xdd\xff\xff", "bin32 cut": "\xc6\xff",
	}
	env := string(unhex(t, "93cb41da30549810000091"))
	heads := map[string]string{"envelope": "", "time": "\x93", "events": string(unhex(t, "93cb41da305498100000")), "event": env, "tag": env + "\x97",
		"rank": string(unhex(t, "93cb41da30549810000090"))}
	stored := env + "\x9c\xabBlockStored"
	for i, before := range []string{"", "\x91\x07", "\x91\x07\xc0", "\x91\x07\xc0\x91\x01", "\x91\x07\xc0\x91\x01\x01", "\x91\x07\xc0\x91\x01\x01\xc0",
		"\x91\x07\xc0\x91\x01\x01\xc0\xc0", "\x91\x07\xc0\x91\x01\x01\xc0\xc0\xc0", "\x91\x07\xc0\x91\x01\x01\xc0\xc0\xc0\xc0"} {
		heads[fmt.Sprintf("array slot %d", i+1)] = stored + before
	}
	heads["hash"] = stored + "\x92"
	heads["token"] = stored + "\x91\x07\xc0\x93\x01"
	heads["pair"] = stored + "\x91\x07\xc0\x92\x92\x01"
	heads["extra entry"] = stored + "\x91\x07\xc0\x91\x01\x01\xc0\xc0\xc0\x91"
	heads["metadata"] = stored + "\x91\x07\xc0\x91\x01\x01\xc0\xc0\x81\xaacache_salt"
	for id := fieldType; id < numFields; id++ {
		for _, key := range fieldNames(id) {
			heads["key "+key] = env + "\x83" + string([]byte{0xa0 | byte(len(key))}) + key
		}
	}
	heads["map key"] = env + "\x82"
	heads["unknown key"] = env + "\x82\xa3foo"

	d := NewDecoder(DecoderConfig{})
	for where, head := range heads {
		for what, bomb := range bombs {
			for _, tail := range []string{"", "\x00", strings.Repeat("\x01", 300)} {
				if len(tail) > 250 && strings.Contains(what, "8") {
					continue // the tail is long enough for an 8-bit length
				}
				payload := []byte(head + bomb + tail)
				var err error
				if n := allocated(func() { _, err = d.Decode(payload) }); n > 16<<10 {
					t.Errorf("%s in %s: %d bytes allocated for a payload of %d", what, where, n, len(payload))
				}
				if err == nil {
					t.Errorf("%s in %s: accepted", what, where)
				}
			}
		}
	}
}

// fieldNames returns the map keys that parse to a field.
func fieldNames(id field) []string {
	all := []string{"type", "block_hashes", "parent_block_hash", "token_ids", "block_size", "lora_id", "medium", "lora_name", "extra_keys", "group_idx",
		"kv_cache_spec_kind", "kv_cache_spec_sliding_window", "lookahead_token_ids", "cache_salt", "additional_salt", "locality", "ownership", "session_id", "event_type", "seq_hashes", "parent_hash",
		"object_key", "base_block_idx", "backend_id"}
	return slices.DeleteFunc(all, func(s string) bool { return parseField([]byte(s)) != id })
}

func TestLimits(t *testing.T) {
	if err := (DecoderConfig{MaxTokens: -1}).Validate(); err == nil {
		t.Error("a negative limit is valid")
	}
	if err := (DecoderConfig{}).Validate(); err != nil {
		t.Error(err)
	}
	rng := newRand()
	r := &raw{}
	r.batch(3)
	for range 3 {
		r.store(rng, 4, 4, textTokens(rng))
	}
	r.b = append(r.b, 0)
	for _, c := range []struct {
		cfg DecoderConfig
		ok  bool
	}{
		{DecoderConfig{MaxEvents: 3, MaxHashes: 12, MaxTokens: 48, MaxPayload: len(r.b)}, true},
		{DecoderConfig{MaxEvents: 2}, false},
		{DecoderConfig{MaxHashes: 11}, false},
		{DecoderConfig{MaxTokens: 47}, false},
		{DecoderConfig{MaxPayload: len(r.b) - 1}, false},
	} {
		_, err := NewDecoder(c.cfg).Decode(r.b)
		if (err == nil) != c.ok || err != nil && !errors.Is(err, ErrTooLarge) {
			t.Errorf("%+v: %v", c.cfg, err)
		}
	}
}

// TestNoAllocations checks that decoding allocates nothing once the arenas have grown.
func TestNoAllocations(t *testing.T) {
	decode := func(name string, d *Decoder, payloads [][]byte) {
		t.Helper()
		run := func() {
			for _, p := range payloads {
				if _, err := d.Decode(p); err != nil {
					t.Fatalf("%s: %v", name, err)
				}
			}
		}
		for range 6 { // the arenas double until a whole batch fits in one buffer
			run()
		}
		if n := testing.AllocsPerRun(10, run); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
	for _, c := range benchCases() {
		decode(c.name, NewDecoder(DecoderConfig{}), c.payloads)
	}
	// Run all formats through one decoder, including names, sessions and malformed events.
	var mixed [][]byte
	for _, s := range seeds(t) {
		if _, err := NewDecoder(DecoderConfig{}).Decode(s); err == nil {
			mixed = append(mixed, s)
		}
	}
	decode("all vectors", NewDecoder(DecoderConfig{}), mixed)
}

// TestBatchMemoryIsStable checks that an event's slices are not changed by decoding later events or by
// overwriting the payload.
func TestBatchMemoryIsStable(t *testing.T) {
	rng := newRand()
	r := &raw{}
	r.batch(200)
	for i := range 200 {
		r.store(rng, 1+i, 4, func() uint32 { return uint32(i) })
	}
	r.b = append(r.b, 0)
	d := NewDecoder(DecoderConfig{})
	for range 3 { // with growing arenas, then with grown ones
		payload := slices.Clone(r.b)
		b, err := d.Decode(payload)
		if err != nil {
			t.Fatal(err)
		}
		clear(payload)
		for i, ev := range b.Events {
			if len(ev.Hashes) != 1+i || len(ev.Tokens) != 4*(1+i) {
				t.Fatalf("event %d: %d hashes, %d tokens", i, len(ev.Hashes), len(ev.Tokens))
			}
			for _, tok := range ev.Tokens {
				if tok != uint32(i) {
					t.Fatalf("event %d has token %d", i, tok)
				}
			}
			for _, h := range ev.Hashes {
				if h>>63 != 1 {
					t.Fatalf("event %d has hash %x", i, h)
				}
			}
		}
	}
}

// TestRetain checks that the decoder releases the memory of an unusually large batch.
func TestRetain(t *testing.T) {
	rng := newRand()
	big, small := &raw{}, &raw{}
	for _, r := range []*raw{big, small} {
		r.batch(1)
	}
	big.store(rng, 20000, 16, textTokens(rng))
	small.store(rng, 1, 16, textTokens(rng))
	d := NewDecoder(DecoderConfig{Retain: 1 << 20})
	for _, r := range []*raw{big, small} {
		r.b = append(r.b, 0)
		if _, err := d.Decode(r.b); err != nil {
			t.Fatal(err)
		}
	}
	if n := cap(d.tokens.list)*4 + cap(d.hashes.list)*8; n > 1<<20 {
		t.Errorf("%d bytes kept", n)
	}
}

// TestMemoryIsBounded checks that decoding stays within the documented limits for any number of events,
// hashes, tokens or keys, and that Rest releases the memory.
func TestMemoryIsBounded(t *testing.T) {
	const mib = 1 << 20
	// events returns a batch with the event repeated n times.
	events := func(n int, event ...byte) []byte {
		r := &raw{}
		r.batch(n)
		r.b = append(r.b, bytes.Repeat(event, n)...)
		return append(r.b, 0)
	}
	// store returns one store event. trailing has the encoded fields that follow lora_name.
	store := func(blocks, tokens int, trailing ...byte) []byte {
		r := &raw{}
		r.b = append(r.b, 0x99)
		r.str("BlockStored")
		r.arr(blocks)
		r.b = append(r.b, make([]byte, blocks)...)
		r.b = append(r.b, 0xc0)
		r.arr(tokens)
		r.b = append(r.b, make([]byte, tokens)...)
		return append(append(r.b, 1, 0xc0, 0xc0, 0xc0), trailing...)
	}
	keys := &raw{}
	keys.arr(1)
	keys.arr(8 * mib)
	keys.b = append(keys.b, make([]byte, 8*mib)...)
	few := &raw{}
	few.arr(1)
	few.arr(1000)
	few.b = append(few.b, make([]byte, 1000)...)
	for name, c := range map[string]struct {
		payload []byte
		most    uint64
	}{
		"removals":            {events(mib, append([]byte("\x92\xacBlockRemoved\x91"), 1)...), 192 + 2*32},
		"smallest events":     {events(mib, []byte("\x92\xabBlockStored\x90")...), 192},
		"more events":         {events(4*mib, []byte("\x92\xabBlockStored\x90")...), 1},
		"junk for events":     {events(mib, 0), 192 / minEvent},
		"hashes":              {events(1, store(16*mib, 0, 0xc0)...), 1},
		"many lists":          {events(8, store(mib, mib, 0xc0)...), 2*32 + 2*64},
		"tokens, none of use": {events(60_000, store(1, 300, 0xc0)...), 192/14 + 2*64 + 32},
		"bad tokens":          {events(100, append([]byte("\x95\xabBlockStored\x91\x01\xc0\xdd\x00\x01\x00\x00\xc0"), make([]byte, 1<<16)...)...), 2},
		"keys of a block":     {events(1, store(1, 1, keys.b...)...), 2 * 40},
		"keys of many blocks": {events(5000, store(1, 1, few.b...)...), 2*40 + 2},
	} {
		t.Run(name, func(t *testing.T) {
			d := NewDecoder(DecoderConfig{})
			var b *Batch
			var err error
			if n := allocated(func() { b, err = d.Decode(c.payload) }); n > (c.most+1)*mib {
				t.Errorf("%d MiB allocated, want %d at most", n/mib, c.most)
			} else {
				t.Logf("payload of %d MiB: %d MiB allocated", len(c.payload)/mib, n/mib)
			}
			if err != nil && !errors.Is(err, ErrTooLarge) {
				t.Error(err)
			}
			if err == nil {
				t.Logf("%d events, skipped: %v", len(b.Events), b.Skipped)
			}
			d.Rest()
			if n := cap(d.events)*192 + cap(d.tokens.list)*4 + cap(d.hashes.list)*8 + cap(d.extra)*40; n > 4*mib {
				t.Errorf("%d bytes kept at rest", n)
			}
			if d.Rest() != 0 {
				t.Error("the same memory was given back twice")
			}
		})
	}
}

// TestStringsAreBounded checks that a flood of new strings does not grow the interner or evict a name in use.
func TestStringsAreBounded(t *testing.T) {
	in := interner{max: 100}
	for i := range 10000 {
		in.get(binary.AppendUvarint([]byte("s"), uint64(i)))
		if got := in.get([]byte("adapter")); got != "adapter" {
			t.Fatal(got)
		}
	}
	if n := in.len(); n > 200 {
		t.Errorf("%d strings kept", n)
	}
	if n := testing.AllocsPerRun(10, func() { in.get([]byte("adapter")) }); n != 0 {
		t.Errorf("%v allocations for a name in use", n)
	}
	long := []byte(strings.Repeat("x", maxInterned+1))
	before := in.len()
	if in.get(long) != string(long) || in.len() != before {
		t.Error("a very long string was kept")
	}
}

func TestObjectKeys(t *testing.T) {
	for key, want := range map[string]uint64{"0": 0, "255": 255, "0xff": 255, "0XfF": 255, "18446744073709551615": 1<<64 - 1,
		"0xffffffffffffffff": 1<<64 - 1, "007": 7, "m@tp_rank:0@ff00000000000001ff": 511} {
		if h, ok := parseObjectKey([]byte(key)); !ok || h != want {
			t.Errorf("%s: %d, %v", key, h, ok)
		}
	}
	for _, key := range []string{"", "0x", "x", "ff", "-1", "+1", "1_0", " 1", "18446744073709551616", "0x10000000000000000", "99999999999999999999", "1a", "0x1g",
		"m@", "m@12", "m@00000000000000001", "m@000000000000000g"} {
		if h, ok := parseObjectKey([]byte(key)); ok {
			t.Errorf("%q accepted as %d", key, h)
		}
	}
}
