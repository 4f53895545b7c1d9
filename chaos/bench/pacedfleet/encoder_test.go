package pacedfleet

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
)

// Package encode is checked against the engines' own libraries.
func TestLayoutsHaveTheFormOfVLLM(t *testing.T) {
	old := span{start: startOf(1), from: 8, to: 11, kept: []blockRange{{9, 10}}}
	fresh := span{start: startOf(2), to: 12, kept: []blockRange{{11, 12}}}
	u := update{removed: []span{old}, stored: fresh}
	store := func(group int64, kind string, window uint32, from int) encode.Event {
		e := encode.Event{Kind: event.Stored, Medium: "GPU", Group: group, SpecKind: kind, SlidingWindow: window, BlockSize: BlockSize}
		e.HasParent = true
		e.Parent = fresh.parent(SystemTokens / BlockSize)
		e.Tokens = pool().tokens[fresh.start:][:fresh.to*BlockSize]
		for block := from; block < fresh.to; block++ {
			e.Hashes = append(e.Hashes, fresh.hash(block))
			e.ExtraKeys = append(e.ExtraKeys, nil)
		}
		return e
	}
	remove := func(group int64, block int) encode.Event {
		return encode.Event{Kind: event.Removed, Medium: "GPU", Group: group, Hashes: []uint64{old.hash(block)}}
	}
	sparse := []encode.Event{remove(1, 10), remove(0, 9), remove(1, 9), remove(1, 8)}
	dense := []encode.Event{remove(0, 10), remove(1, 10), remove(0, 9), remove(1, 9), remove(0, 8), remove(1, 8)}
	full := store(1, "full_attention", 0, 0)
	for group, events := range map[StateGroup][]encode.Event{
		{}:        {remove(0, 10), remove(0, 9), remove(0, 8), store(0, "full_attention", 0, 0)},
		Window:    slices.Concat(sparse, []encode.Event{store(0, "sliding_window", 128, 11), full}),
		Mamba:     slices.Concat(sparse, []encode.Event{store(0, "mamba", 0, 11), full}),
		WindowAll: slices.Concat(dense, []encode.Event{store(0, "sliding_window", 128, 0), full}),
	} {
		const envelope = 10 // the fleet always gives the list of events a length of 32 bits
		want := encode.Append(nil, encode.VLLMMap, &encode.Batch{Time: 1, Events: events})
		want = slices.Replace(want, envelope, envelope+1, 0xdd, 0, 0, 0, byte(len(events)))
		if got := newEncoder(Engine{Group: group}, BlockSize).appendBatch(nil, &u, time.Unix(1, 0)); !bytes.Equal(got, want) {
			t.Errorf("%+v:\ngot  %q\nwant %q", group, got, want)
		}
	}
}

func TestBlockBytesPredictsTheLoad(t *testing.T) {
	for _, pageSize := range []int{1, 16} {
		f, err := Open(t.Context(), Config{Workers: 1, PageSize: pageSize, PromptBlocks: 13_600 / pageSize, Capacity: 32_000 / pageSize, Batches: 7})
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for range 200 {
			f.Complete(0)
		}
		got := 2 * float64(f.Published().Bytes) / float64(f.Published().Operations)
		if want := float64(BlockBytes(pageSize)); got < 0.95*want || got > 1.05*want {
			t.Errorf("page size %d: %.1f bytes per block, predicted %.0f", pageSize, got, want)
		}
	}
}

func TestScoresEndAtCheckpoints(t *testing.T) {
	r := request{start: startOf(1), kept: []blockRange{{12, 20}, {25, 30}, {42, 50}}}
	for blocks, want := range map[int]int{0: 0, 19: 0, 20: 20, 30: 20, 49: 20, 60: 50} {
		if got := Window.resumable(r, blocks); got != want {
			t.Errorf("%d of %d blocks, want %d", got, blocks, want)
		}
	}
}
