package event

import (
	"slices"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/indexer"
)

func TestMasterEventWithEmptyHashLists(t *testing.T) {
	for kind, name := range map[Kind]string{Stored: "stored", Removed: "removed"} {
		payload, err := msgpack.Marshal([]any{1, []any{map[string]any{
			"event_type": name, "backend_id": "pool", "medium": "cpu", "block_size": nil, "token_ids": nil,
			"block_hashes": []any{}, "seq_hashes": []any{}, "object_key": "m@tp_rank:0@" + strings.Repeat("ab", 24) + "0000000000000102",
		}}, 0})
		if err != nil {
			t.Fatal(err)
		}
		b, err := NewDecoder(DecoderConfig{}).Decode(payload)
		if err != nil || len(b.Events) != 1 {
			t.Fatalf("%s: %+v, %v", name, b, err)
		}
		if ev := b.Events[0]; ev.Kind != kind || ev.Tier != indexer.Host || !slices.Equal(ev.Hashes, []uint64{0x102}) || ev.Backend != "pool" {
			t.Errorf("%s: %+v", name, ev)
		}
	}
}
