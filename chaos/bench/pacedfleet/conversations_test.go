package pacedfleet

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

func openConversations(t *testing.T, c Config) *Fleet {
	c.Workers, c.PromptBlocks, c.Capacity, c.HostCapacity, c.Turns, c.Batches = 1, 20, 200, 700, 4, 3
	f, err := Open(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	return f
}

// link is a block's parent and content.
type link struct{ parent, local uint64 }

// mirror has the blocks of each tier by engine hash, the device first.
type mirror [2]map[uint64]link

func (m mirror) matched(tier int, locals []uint64) int {
	children := map[link]uint64{}
	for hash, l := range m[tier] {
		children[l] = hash
	}
	var parent uint64
	for i, local := range locals {
		if parent = children[link{parent, local}]; parent == 0 {
			return i
		}
	}
	return len(locals)
}

func (m mirror) check(t *testing.T, f *Fleet) {
	t.Helper()
	system, longest := f.system().len(), 0
	if len(m[0]) != system+f.Capacity || len(m[1]) != system+f.HostCapacity {
		t.Fatalf("%d device and %d host blocks", len(m[0]), len(m[1]))
	}
	for _, c := range f.Conversations(0) {
		locals := f.Hashes(f.AppendTokens(nil, c))
		if device, host := m.matched(0, locals)-system, m.matched(1, locals)-system; device != c.Device || host != c.Held {
			t.Fatalf("%d device and %d host blocks of %+v", device, host, c)
		}
		longest = max(longest, c.Stored)
	}
	if longest < 3*f.PromptBlocks {
		t.Errorf("the longest conversation has only %d blocks", longest)
	}
}

// recover applies a recovery response. early counts the blocks of each tier that precede their parents.
func (m mirror) recover(t *testing.T, f *Fleet, start uint64) (variant string, last uint64, early [2]int) {
	var response map[string]struct {
		Last   uint64 `msgpack:"last_event_id"`
		Events []struct {
			Tier  string `msgpack:"storage_tier"`
			Event struct {
				Data map[string]struct {
					Removed []uint64            `msgpack:"block_hashes"`
					Parent  uint64              `msgpack:"parent_hash"`
					Blocks  []map[string]uint64 `msgpack:"blocks"`
				} `msgpack:"data"`
			} `msgpack:"event"`
		} `msgpack:"events"`
	}
	var caller dynamo.Caller
	defer caller.Close()
	body, err := caller.Call(t.Context(), dynamo.Call{Address: f.recovery, Body: dynamo.RecoveryRequest(1, 0, start)})
	if err == nil {
		err = msgpack.Unmarshal(body, &response)
	}
	if err != nil {
		t.Fatal(err)
	}
	for name, r := range response {
		variant, last = name, r.Last
	}
	for _, e := range response[variant].Events {
		tier, store := slices.Index([]string{"device", "host_pinned"}, e.Tier), e.Event.Data["stored"]
		for _, hash := range e.Event.Data["removed"].Removed {
			delete(m[tier], hash)
		}
		if _, known := m[tier][store.Parent]; !known && store.Parent != 0 {
			early[tier]++
		}
		for _, b := range store.Blocks {
			m[tier][b["block_hash"]], store.Parent = link{store.Parent, b["tokens_hash"]}, b["block_hash"]
		}
	}
	return variant, last, early
}

func TestDumpAndLaterEventsGiveTheCaches(t *testing.T) {
	for _, pageSize := range []int{1, 16} {
		f, m := openConversations(t, Config{PageSize: pageSize, Dynamo: true}), mirror{{}, {}}
		f.Warm(0)
		variant, last, early := m.recover(t, f, 1)
		if variant != "TreeDump" || early[0] > 0 || early[1] < f.HostCapacity/3 {
			t.Fatalf("got %s, in which %v blocks precede their parents", variant, early)
		}
		m.check(t, f)
		for range dynamoBuffer / 4 { // each tier has a removal and a store
			f.Step()
		}
		if variant, _, _ := m.recover(t, f, last+1); variant != "Events" {
			t.Fatalf("got %s for the oldest kept event", variant)
		}
		m.check(t, f)
		for start, want := range map[uint64]string{last: "TreeDump", math.MaxInt64: "TooNew"} {
			if variant, _, _ := m.recover(t, f, start); variant != want {
				t.Errorf("got %s for event %d, want %s", variant, start, want)
			}
		}
	}
}

func TestBatchesOfConversationsGiveTheCaches(t *testing.T) {
	for _, pageSize := range []int{1, 16} {
		f, m := openConversations(t, Config{PageSize: pageSize}), mirror{{}, {}}
		var frames bytes.Buffer
		f.workers[0].publisher.setSubscribed(&frames, true)
		for range 300 {
			f.Step()
		}
		for frames.Len() > 0 {
			size := binary.BigEndian.Uint64(frames.Next(21)[13:])
			batch, err := event.NewDecoder(event.DecoderConfig{}).Decode(frames.Next(int(size)))
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range batch.Events {
				for _, hash := range e.Hashes {
					if e.Placeholder {
						m[e.Tier][hash] = m[0][hash]
					} else {
						delete(m[e.Tier], hash)
					}
				}
				for i, local := range f.Hashes(e.Tokens) {
					m[e.Tier][e.Hashes[i]], e.Parent = link{e.Parent, local}, e.Hashes[i]
				}
			}
		}
		m.check(t, f)
	}
}
