package node

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/engines/recorded"
	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/encode"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The events here follow the source of publishers that `make engines` does not run, or are the
// smallest form of a recorded fault. The prompt is always tokens 1, 2, 3, …

func firstTokens(n int) (tokens []uint32) {
	for i := range n {
		tokens = append(tokens, uint32(i+1))
	}
	return tokens
}

type edit func(*encode.Event)

// blocks stores blocks from..to, counted from 1. The hash of a block is its number.
func blocks(medium string, from, to int, edits ...edit) encode.Event {
	ev := encode.Event{
		Kind: event.Stored, Medium: medium, HasParent: from > 1, Parent: uint64(from - 1),
		Tokens: firstTokens(16 * to)[16*(from-1):], BlockSize: 16,
	}
	for h := from; h <= to; h++ {
		ev.Hashes = append(ev.Hashes, uint64(h))
	}
	for _, e := range edits {
		e(&ev)
	}
	return ev
}

func evict(medium string, from, to int, edits ...edit) encode.Event {
	ev := blocks(medium, from, to, edits...)
	ev.Kind = event.Removed
	return ev
}

func firstKey(k encode.Key) edit {
	return func(ev *encode.Event) {
		ev.ExtraKeys = make([][]encode.Key, len(ev.Hashes))
		ev.ExtraKeys[0] = []encode.Key{k}
	}
}

func inGroup(group int64, kind string, window uint32) edit {
	return func(ev *encode.Event) { ev.Group, ev.SpecKind, ev.SlidingWindow = group, kind, window }
}

// asChunk makes the blocks one LMCache chunk. Its hash is that of its last block plus offset.
func asChunk(offset uint64) edit {
	return func(ev *encode.Event) {
		ev.Group, ev.BlockSize, ev.Parent = -1, uint32(len(ev.Tokens)), ev.Parent+offset
		ev.Hashes = []uint64{ev.Hashes[len(ev.Hashes)-1] + offset}
	}
}

// sized gives a store another block size, and the hashes of the blocks that its group retains.
func sized(size uint32, hashes ...uint64) edit {
	return func(ev *encode.Event) { ev.BlockSize, ev.Hashes = size, hashes }
}

var (
	salted    = firstKey(encode.Key{Text: "s"})
	withImage = firstKey(encode.Key{Text: "cat", HasOffset: true, Offset: 4})
	clearAll  = encode.Event{Kind: event.Cleared, Group: -1}
)

func ungrouped(ev *encode.Event) { ev.Group = -1 }
func hashOnly(ev *encode.Event)  { ev.Tokens, ev.BlockSize, ev.HasParent = nil, 0, false }
func withLora(ev *encode.Event)  { ev.LoraName = "a" }
func byKVCR(ev *encode.Event)    { ev.Ownership = "kvcr" }

func (r *engineRig) send(events ...encode.Event) {
	r.publish(encode.Append(nil, encode.VLLM031, &encode.Batch{Time: 1, Events: events}))
}

// want checks /query, and that /explain and the Mooncake dialect agree with it.
func (r *engineRig) want(prompt recorded.Step, gpu, cpu, disk int) {
	r.t.Helper()
	request := map[string]any{"model_name": "m", "token_ids": prompt.Tokens, "cache_salt": prompt.Salt, "lora_name": prompt.Lora, "multimodal": prompt.Multimodal}
	type score struct{ GPU, CPU, Disk int }
	var query struct{ Instances map[string]score }
	r.post("/query", request, &query)
	if got := query.Instances["w"]; got != (score{gpu, cpu, disk}) {
		r.t.Errorf("/query: %+v, want %+v", got, score{gpu, cpu, disk})
	}
	request["instance_id"] = "w"
	var explain score
	if r.post("/explain", request, &explain); explain != (score{gpu, cpu, disk}) {
		r.t.Errorf("/explain: %+v, want %+v", explain, score{gpu, cpu, disk})
	}
	delete(request, "model_name")
	request["model"], request["block_size"] = "m", 16
	var mooncake map[string]map[string]struct {
		Longest int `json:"longest_matched"`
	}
	if r.post("/query", request, &mooncake); mooncake["default"]["w"].Longest != disk {
		r.t.Errorf("Mooncake's /query: %+v, want %d", mooncake, disk)
	}
}

func TestEventShapes(t *testing.T) {
	plain := recorded.Step{Tokens: firstTokens(600)}
	salt, lora, image := plain, plain, plain
	salt.Salt, lora.Lora, image.Multimodal = "s", "a", []recorded.Item{{Identifier: "cat", Offset: 4, Length: 8}}
	first := func(n int) recorded.Step { return recorded.Step{Tokens: firstTokens(n)} }
	keyless := func(keyed edit, prompt recorded.Step) func(*engineRig) {
		return func(r *engineRig) {
			r.send(blocks("GPU", 1, 2, keyed))
			r.send(blocks("CPU", 1, 1), blocks("cpu", 2, 2, ungrouped))
			r.send(blocks("GPU", 3, 4))
			r.want(prompt, 64, 64, 64)
			r.send(evict("GPU", 1, 4))
			r.want(prompt, 0, 32, 32)
			r.want(plain, 0, 0, 0)
			r.send(clearAll, blocks("GPU", 1, 4, keyed))
			r.want(prompt, 64, 64, 64)
		}
	}
	for name, test := range map[string]func(*engineRig){
		"offload without the salt":      keyless(salted, salt),
		"offload without the LoRA name": keyless(withLora, lora),
		"offload without the image":     keyless(withImage, image),
		"offload before the device": func(r *engineRig) {
			r.send(blocks("CPU", 1, 4))
			r.send(blocks("GPU", 1, 2, salted))
			r.send(blocks("GPU", 3, 4))
			r.want(salt, 64, 64, 64)
			r.want(plain, 0, 0, 0)
			r.send(clearAll, blocks("CPU", 1, 4))
			r.send(blocks("GPU", 1, 4, withImage))
			r.want(image, 64, 64, 64)
		},
		"late offload of a salted prompt": func(r *engineRig) {
			r.send(blocks("GPU", 1, 16, salted))
			r.send(blocks("CPU", 1, 16, asChunk(100)), evict("GPU", 1, 16))
			r.send(blocks("CPU", 1, 1))
			r.want(plain, 0, 0, 0)
		},
		"offload on another path": func(r *engineRig) {
			r.send(blocks("GPU", 1, 2))
			r.send(blocks("CPU", 2, 2, func(ev *encode.Event) { ev.HasParent = false }))
			r.send(blocks("GPU", 3, 4))
			r.want(plain, 64, 64, 64)
		},
		"hashes after the device removal": func(r *engineRig) {
			r.send(blocks("GPU", 1, 4, salted))
			r.send(evict("GPU", 1, 4), blocks("CPU", 1, 4, hashOnly))
			r.want(salt, 0, 64, 64)
			r.send(evict("CPU", 1, 4))
			r.want(salt, 0, 0, 0)
		},
		"LMCache chunks": func(r *engineRig) {
			for _, offset := range []uint64{0, 100} { // the engine's hashes, or a chain of their own
				r.send(clearAll, blocks("GPU", 1, 32), blocks("CPU", 1, 16, asChunk(offset)), blocks("CPU", 17, 32, asChunk(offset)))
				r.send(evict("GPU", 19, 32))
				r.want(plain, 288, 512, 512)
				r.send(evict("GPU", 1, 18))
				r.want(plain, 0, 512, 512)
				r.want(first(500), 0, 256, 256)
				r.want(first(250), 0, 0, 0)
				r.send(evict("CPU", 17, 32, asChunk(offset)))
				r.want(plain, 0, 256, 256)
			}
		},
		"KVCR beside the engine's host tier": func(r *engineRig) {
			r.send(blocks("CPU_PINNED", 1, 1, ungrouped), blocks("CPU_PINNED", 1, 1, ungrouped, byKVCR))
			r.send(evict("CPU_PINNED", 1, 1, ungrouped))
			r.want(plain, 0, 16, 16)
			r.send(evict("CPU_PINNED", 1, 1, ungrouped, byKVCR))
			r.want(plain, 0, 0, 0)
		},
		"file and object tiers": func(r *engineRig) {
			r.send(blocks("GPU", 1, 3), blocks("FS", 1, 1, hashOnly), blocks("STORAGE", 2, 2, hashOnly), blocks("OBJ", 3, 3, hashOnly))
			r.send(evict("GPU", 1, 3))
			r.want(plain, 0, 0, 48)
		},
		"three look-ahead tokens": func(r *engineRig) {
			r.send(blocks("GPU", 1, 2, func(ev *encode.Event) { ev.Lookahead = [][]uint32{{17, 18, 19}, {33, 34, 35}} }))
			r.want(first(35), 32, 32, 32)
			r.want(first(34), 16, 16, 16)
			r.want(recorded.Step{Tokens: append(firstTokens(34), 7, 7)}, 16, 16, 16)
		},
		"a report of missed blocks": func(r *engineRig) {
			r.send(blocks("GPU", 1, 1))
			r.send(blocks("GPU", 1, 3), blocks("GPU", 4, 4))
			r.want(plain, 64, 64, 64)
			r.send(evict("GPU", 1, 1))
			r.want(plain, 0, 0, 0)
		},
		"a sliding window": func(r *engineRig) {
			window, full := inGroup(0, "sliding_window", 33), inGroup(1, "full_attention", 0)
			r.send(blocks("GPU", 1, 6, window, func(ev *encode.Event) { ev.Hashes = ev.Hashes[4:] }), blocks("GPU", 1, 6, full))
			r.want(plain, 96, 96, 96)
			r.want(first(95), 0, 0, 0)
			r.send(blocks("GPU", 1, 6, window), blocks("GPU", 1, 6, full)) // a report
			r.want(first(95), 0, 0, 0)
			r.send(evict("GPU", 5, 5, window))
			r.want(plain, 0, 0, 0)
			var explain struct {
				Stops []struct{ Causes []struct{ Reason string } }
			}
			r.post("/explain", map[string]any{"model_name": "m", "instance_id": "w", "token_ids": plain.Tokens}, &explain)
			if len(explain.Stops) != 1 || explain.Stops[0].Causes[0].Reason != "no_checkpoint" {
				r.t.Errorf("/explain: %+v", explain)
			}
		},
		"a load from the host duplicates the prefix": func(r *engineRig) {
			for _, mambaFirst := range []bool{true, false} {
				state := blocks("GPU", 4, 4, inGroup(1, "mamba", 0))
				load := []encode.Event{blocks("GPU", 1, 4), state}
				if mambaFirst {
					slices.Reverse(load)
				}
				r.send(clearAll, blocks("GPU", 1, 4), state, evict("GPU", 4, 4, inGroup(1, "", 0)))
				r.send(load...)
				r.send(evict("GPU", 1, 4))
				r.want(plain, 64, 64, 64)
			}
		},
		"a load that retains none, part or all of its window": func(r *engineRig) {
			window := inGroup(1, "sliding_window", 33)
			for _, windowFirst := range []bool{true, false} {
				for retained := range 3 {
					load := []encode.Event{blocks("GPU", 1, 6), blocks("GPU", 5, 6, window, sized(16, []uint64{5, 6}[:retained]...))}
					if windowFirst {
						slices.Reverse(load)
					}
					r.send(clearAll, blocks("GPU", 1, 4), blocks("GPU", 1, 4, window, sized(16, 3, 4)))
					r.send(append(load, blocks("GPU", 7, 7))...)
					r.send(evict("GPU", 1, 4))
					checkpoint := 16 * (4 + retained)
					r.want(plain, checkpoint, checkpoint, checkpoint)
				}
			}
		},
		"a load that fits into the window, of blocks that the device lacked": func(r *engineRig) {
			window := inGroup(1, "sliding_window", 65)
			r.send(blocks("GPU", 1, 2), blocks("GPU", 1, 2, window), blocks("CPU", 1, 2, hashOnly), blocks("CPU", 1, 2, window, hashOnly))
			r.send(evict("GPU", 1, 2, window), evict("GPU", 2, 2))
			r.send(blocks("GPU", 1, 2), blocks("GPU", 1, 2, window), blocks("GPU", 3, 3), blocks("GPU", 3, 3, window))
			r.send(evict("GPU", 1, 1))
			r.want(plain, 48, 48, 48)
		},
		"chunked local attention": func(r *engineRig) {
			local := inGroup(1, "chunked_local_attention", 0)
			r.send(blocks("GPU", 1, 4), blocks("GPU", 1, 4, local))
			r.want(plain, 64, 64, 64)
			r.send(evict("GPU", 3, 3, local))
			r.want(plain, 32, 32, 32)
			r.send(blocks("GPU", 1, 4), blocks("GPU", 1, 4, local)) // a report
			r.want(plain, 32, 32, 32)
		},
		"a window whose block size is no multiple or divisor": func(r *engineRig) {
			r.send(blocks("GPU", 1, 2))
			r.wantMark(plain, "")
			r.send(blocks("GPU", 3, 4), blocks("GPU", 1, 3, sized(24, 100, 3), inGroup(1, "sliding_window", 32)))
			r.want(plain, 64, 64, 64)
			r.wantMark(plain, "instance w rank 0: a cache group of its model is not tracked")
			r.wantWarning("cache group 1 (block size 24, window 32) is not tracked")
			r.wantMark(plain, "instance w rank 0: a cache group of its model is not tracked")
		},
		"two full-attention groups, of which none has the registered block size": func(r *engineRig) {
			double := blocks("GPU", 1, 4, sized(32, 102, 104), inGroup(1, "full_attention", 0))
			r.send(blocks("GPU", 1, 4, inGroup(0, "sliding_window", 32)), double, blocks("GPU", 1, 4, sized(64, 104), inGroup(2, "full_attention", 0)))
			r.send(double)
			r.wantMark(plain, "instance w rank 0: its model's full-attention layers lack the registered block size")
			r.wantWarning("register them with --block-size 32")
		},
		"a second copy beside a window with smaller blocks": func(r *engineRig) {
			window, full := inGroup(0, "sliding_window", 16), inGroup(1, "full_attention", 0)
			r.send(blocks("GPU", 1, 6, window, sized(8, 106, 6)), blocks("GPU", 1, 6, full))
			r.want(first(64), 0, 0, 0)
			r.send(blocks("GPU", 1, 4, window, sized(8, 104, 4)), blocks("GPU", 1, 4, full))
			r.send(evict("GPU", 1, 6, full))
			r.want(plain, 64, 64, 64)
			r.wantMark(plain, "")
		},
		"prompts that end inside a full-attention block": func(r *engineRig) {
			partial := blocks("GPU", 1, 1, inGroup(0, "full_attention", 0), sized(8, 101), func(ev *encode.Event) { ev.Tokens = ev.Tokens[:8] })
			r.send(partial)
			r.send(blocks("GPU", 1, 2, inGroup(0, "full_attention", 0)), blocks("GPU", 1, 2, inGroup(1, "sliding_window", 16), sized(8, 102, 2)))
			r.send(partial)
			r.want(plain, 32, 32, 32)
			r.wantWarning("")
		},
		"several groups of unnamed kinds": func(r *engineRig) {
			r.send(blocks("GPU", 1, 2, inGroup(0, "", 0)))
			r.wantMark(plain, "")
			r.send(blocks("GPU", 1, 2, inGroup(1, "", 0)))
			r.wantWarning("upgrade to vLLM 0.28")
			r.wantMark(plain, "a cache group of its model is not tracked")
		},
		"window-only blocks whose hashes cannot be reproduced": func(r *engineRig) {
			r.send(blocks("GPU", 1, 6, inGroup(0, "sliding_window", 33), func(ev *encode.Event) { ev.Hashes = ev.Hashes[4:] }))
			r.want(plain, 0, 0, 0)
			r.wantWarning("--prefix-cache-retention-interval 16")
		},
	} {
		t.Run(name, func(t *testing.T) { runEngineRig(t, test) })
	}
}

// wantMark checks why a response is partial; "" = it is complete.
func (r *engineRig) wantMark(prompt recorded.Step, text string) {
	r.t.Helper()
	var response struct {
		Partial bool
		Missing []string
	}
	r.post("/query", map[string]any{"model_name": "m", "token_ids": prompt.Tokens}, &response)
	if response.Partial != (text != "") || !strings.Contains(strings.Join(response.Missing, ""), text) {
		r.t.Errorf("/query: %+v, want the mark %q", response, text)
	}
}

// wantWarning checks the worker's warnings 5 s from now; "" = none.
func (r *engineRig) wantWarning(text string) {
	r.t.Helper()
	time.Sleep(5 * time.Second)
	status, _, _ := r.node.Ingest().RankStatus("w", 0)
	if got := strings.Join(status.Warnings, "; "); (got != "") != (text != "") || !strings.Contains(got, text) {
		r.t.Errorf("warnings %q, want %q", got, text)
	}
}

func TestWrongTopicWithoutReplay(t *testing.T) {
	runEngineRig(t, func(r *engineRig) {
		ctx := r.t.Context()
		err := errors.Join(
			r.node.Unregister(ctx, catalog.Unregistration{Worker: "w", Model: "m"}),
			r.node.Register(ctx, catalog.Registration{
				Worker: "w", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 16, Endpoint: rigEndpoint, Topic: "kv@",
			}))
		if err != nil {
			r.t.Fatal(err)
		}
		r.wantWarning("") // an idle engine
		r.topic = "events"
		r.send(blocks("GPU", 1, 2))
		r.wantWarning(`sends topic "events", but "kv@" is registered`)
		r.want(recorded.Step{Tokens: firstTokens(32)}, 0, 0, 0)
		r.topic = "kv@pod"
		r.send(blocks("GPU", 1, 2))
		r.wantWarning("")
		r.want(recorded.Step{Tokens: firstTokens(32)}, 32, 32, 32)
	})
}
