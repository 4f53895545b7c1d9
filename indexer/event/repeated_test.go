package event_test

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

func TestRepeatedTokensAreDecodedOnce(t *testing.T) {
	store := func(medium string, tokens ...uint32) encode.Event {
		return encode.Event{Kind: event.Stored, Hashes: []uint64{1}, Tokens: tokens, BlockSize: uint32(len(tokens)), Medium: medium}
	}
	d := event.NewDecoder(event.DecoderConfig{})
	decode := func(events ...encode.Event) []event.Event {
		t.Helper()
		b, err := d.Decode(encode.Append(nil, encode.VLLMMap, &encode.Batch{Time: 1, Events: events}))
		if err != nil {
			t.Fatal(err)
		}
		usable := slices.DeleteFunc(events, func(ev encode.Event) bool { return ev.Medium != "GPU" })
		if !slices.EqualFunc(b.Events, usable, func(got event.Event, want encode.Event) bool { return slices.Equal(got.Tokens, want.Tokens) }) {
			t.Fatalf("got %+v, want %+v", b.Events, usable)
		}
		return b.Events
	}
	got := decode(store("GPU", 1, 300), store("GPU", 1, 300), store("GPU", 1, 301), store("GPU", 1, 301, 2), store("GPU", 1))
	if &got[0].Tokens[0] != &got[1].Tokens[0] {
		t.Error("equal lists do not share their tokens")
	}
	// Another batch has other bytes at the same offsets.
	decode(store("GPU", 1, 300))
	decode(store("GPU", 2, 400))
	// The memory of a skipped event's tokens is used again.
	decode(store("TAPE", 5, 6), store("GPU", 5, 6), store("GPU", 7, 8))
}
