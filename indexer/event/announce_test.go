package event_test

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// Each store and removal is announced once, in order. A store is announced before its tokens are read.
func TestAnnounce(t *testing.T) {
	type ev struct {
		hasParent bool
		parent    uint64
		hashes    []uint64
	}
	below := with(store(3, 12, 4), func(e *encode.Event) { e.HasParent, e.Parent = true, 77 })
	events := []encode.Event{
		store(2, 8, 4), below, {Kind: event.Removed, Hashes: []uint64{5, 6}, Medium: "GPU"}, {Kind: event.Cleared}, store(1, 4, 4),
	}
	for _, f := range []encode.Format{encode.VLLMMap, encode.VLLMArray, encode.SGLangMap} {
		payload := encode.Append(nil, f, &encode.Batch{Time: 1.7e9, Events: events})
		d := event.NewDecoder(event.DecoderConfig{})
		var got []ev
		d.Announce(func(hasParent bool, parent uint64, hashes []uint64) {
			got = append(got, ev{hasParent, parent, slices.Clone(hashes)})
		})
		b, err := d.Decode(payload)
		if err != nil {
			t.Fatal(err)
		}
		var want []ev
		for _, e := range b.Events {
			if e.Kind != event.Cleared {
				want = append(want, ev{e.HasParent, e.Parent, e.Hashes})
			}
		}
		same := func(a, b ev) bool {
			return a.hasParent == b.hasParent && a.parent == b.parent && slices.Equal(a.hashes, b.hashes)
		}
		if len(want) != 4 || !slices.EqualFunc(got, want, same) {
			t.Errorf("%v: announced %v, the batch has %v", f, got, want)
		}
		// A store of 100 tokens must be announced even if the payload is truncated anywhere in its tokens.
		payload = encode.Append(nil, f, &encode.Batch{Time: 1.7e9, Events: []encode.Event{store(1, 100, 100)}})
		early := 0
		for n := range payload {
			got = nil
			if _, err := d.Decode(payload[:n]); err == nil {
				t.Fatalf("%v: %d of %d bytes are sound", f, n, len(payload))
			}
			early += len(got)
		}
		if early < 100 {
			t.Errorf("%v: announced for %d of %d lengths", f, early, len(payload))
		}
	}
}
