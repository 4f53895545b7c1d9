//go:build ondemand

package enginehash

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestCaptures recomputes the hashes of captured vLLM events.
func TestCaptures(t *testing.T) {
	files, _ := filepath.Glob(filepath.Join(os.Getenv("KVCLUSTER_TEST_CAPTURES"), "vllm-kv-event-*.json"))
	total := 0
	for _, name := range files {
		raw, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		var event struct {
			LoraName *string  `json:"lora_name"`
			Hashes   []uint64 `json:"block_hashes"`
			Tokens   []uint32 `json:"token_ids"`
			Size     int      `json:"block_size"`
			Seed     string   `json:"hash_seed"`
		}
		unmarshal(t, raw, &event)
		var keys [][]Key
		if event.LoraName != nil {
			keys = slices.Repeat([][]Key{{{Text: *event.LoraName}}}, len(event.Hashes))
		}
		v := NewVLLM(event.Seed)
		got, _ := v.Append(nil, v.Root(), event.Tokens, event.Size, keys)
		if !slices.Equal(got, event.Hashes) {
			t.Errorf("%s: %d, want %d", name, got, event.Hashes)
		}
		total += len(got)
	}
	if total != 50 {
		t.Errorf("%d hashes in %d captures, want 50; run make test-captures CAPTURES=DIR", total, len(files))
	}
}
