package event

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

// removal appends vLLM's removal of some blocks.
func (r *raw) removal(medium string, group byte, hashes ...[]byte) {
	r.mapN(4)
	r.str("type")
	r.str("BlockRemoved")
	r.str("block_hashes")
	r.b = append(r.b, 0x90|byte(len(hashes)))
	r.b = append(r.b, slices.Concat(hashes...)...)
	r.str("medium")
	r.str(medium)
	r.str("group_idx")
	r.b = append(r.b, group)
}

// removalSeries returns batches of removals, mostly of one block, with hashes of every encoding.
func removalSeries() (payloads [][]byte) {
	rng := rand.New(rand.NewPCG(3, 5))
	hash := func() []byte {
		n := byte(rng.Uint32N(128))
		return [][]byte{{n}, {tagU16, 1, n}, {tagU64, 1, 2, 3, 4, 5, 6, 7, n}, {tagI64, 0xff, 2, 3, 4, 5, 6, 7, n}, {tagBin8, 2, 1, n}}[rng.IntN(5)]
	}
	for _, groups := range []uint32{1, 1, 2, 2, 3, 3, maxForms + 2} {
		r := &raw{}
		events := 2 + 3*int(groups)
		r.batch(events)
		for range events {
			group := byte(rng.Uint32N(groups))
			switch rng.IntN(16 + 4*int(groups)) {
			case 0:
				r.removal("CPU", group, hash())
			case 1:
				r.removal("GPU", group, hash(), hash())
			case 2:
				r.removal("GPU", group, []byte{tagNil})
			case 3, 4:
				r.b = append(r.b, 0x92)
				r.str("BlockRemoved")
				r.b = append(append(r.b, 0x91), hash()...)
			case 5:
				r.b = append(r.b, 0x91)
				r.str("AllBlocksCleared")
			default:
				r.removal("GPU", group, hash())
			}
		}
		payloads = append(payloads, append(r.b, 0))
	}
	return payloads
}

// asSent splits merged events, and sorts consecutive single removals from one tier by group.
func asSent(events []Event) (out []Event) {
	for _, ev := range events {
		if !ev.Merged {
			out = append(out, ev)
			continue
		}
		ev.Merged = false
		for hash := range slices.Chunk(ev.Hashes, 1) {
			ev.Hashes = hash
			out = append(out, ev)
		}
	}
	single := func(ev Event) bool { return ev.Kind == Removed && len(ev.Hashes) == 1 }
	for left := out; len(left) > 0; {
		n := 1
		for n < len(left) && single(left[0]) && single(left[n]) && left[n].Tier == left[0].Tier {
			n++
		}
		slices.SortStableFunc(left[:n], func(a, b Event) int { return cmp.Compare(a.Group, b.Group) })
		left = left[n:]
	}
	return out
}

// agreeMerged compares a decoder that merges removals with one that does not.
func agreeMerged(merging, plain *Decoder, payload []byte) error {
	got, err := merging.Decode(payload)
	want, plainErr := plain.Decode(payload)
	if fmt.Sprint(err) != fmt.Sprint(plainErr) {
		return fmt.Errorf("merging gives %v instead of %v", err, plainErr)
	}
	if err != nil {
		return nil
	}
	a, b := *got, *want
	a.Events = asSent(a.Events)
	b.Events = asSent(b.Events)
	for i := range min(len(a.Events), len(b.Events)) { // an unused arena gives nil for an empty list
		for _, ev := range []*Event{&a.Events[i], &b.Events[i]} {
			ev.Hashes = append([]uint64(nil), ev.Hashes...)
			ev.Tokens = append([]uint32(nil), ev.Tokens...)
			ev.Extra = append([]ExtraKey(nil), ev.Extra...)
		}
	}
	if !reflect.DeepEqual(a, b) {
		return fmt.Errorf("merging gives\n%+v\ninstead of\n%+v", a, b)
	}
	return nil
}

func interleavedRemovals(events, groups int) []byte {
	r := &raw{}
	r.batch(events)
	for i := range events {
		r.removal("GPU", byte(i%groups), []byte{tagU32, 0, byte(i >> 16), byte(i >> 8), byte(i)})
	}
	return append(r.b, 0)
}

// However long a series is, it takes one event and one announcement for each group, and no new memory.
func TestSeriesOfRemovalsIsOneEventPerGroup(t *testing.T) {
	const events, groups = 60_000, 6
	payload := interleavedRemovals(events, groups)
	d := NewDecoder(DecoderConfig{MergeRemovals: true})
	calls, announced := 0, 0
	d.Announce(func(_ bool, _ uint64, hashes []uint64) {
		calls++
		announced += len(hashes)
	})
	if err := agreeMerged(d, NewDecoder(DecoderConfig{}), payload); err != nil {
		t.Fatal(err)
	}
	if len(d.batch.Events) != groups || calls != groups || announced != events {
		t.Errorf("%d events; %d hashes in %d announcements", len(d.batch.Events), announced, calls)
	}
	d.Decode(payload) // the arena reaches its final size
	if n := testing.AllocsPerRun(3, func() { d.Decode(payload) }); n > 0 {
		t.Errorf("%v allocations for a batch", n)
	}
}

func TestSeriesOfRemovalsKeepsTheLimits(t *testing.T) {
	payload := interleavedRemovals(1000, 2)
	d := NewDecoder(DecoderConfig{MergeRemovals: true, MaxHashes: 500, Retain: 1})
	if _, err := d.Decode(payload); !errors.Is(err, ErrTooLarge) {
		t.Errorf("1,000 hashes: %v", err)
	}
	if d.Rest(); d.series.bytes() > 0 || d.series.forms[0].head != nil {
		t.Error("the decoder keeps the series")
	}
}
