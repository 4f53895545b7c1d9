// Package recorded provides event streams recorded from vLLM, SGLang, LMCache and Mooncake, with the
// hit length that the engine reported for each request. `make engines-record engines-tiers-record` regenerates them.
package recorded

import (
	"compress/gzip"
	"embed"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
)

// BlockSize is the number of tokens per block in a recording that names no other.
const BlockSize = 16

const suffix = ".json.gz"

//go:embed testdata/*.json.gz testdata/pools/*.json.gz
var files embed.FS

// Step is one request: the batches published before it, its prompt and its hit length.
type Step struct {
	Batches    []Payload `json:"batches"` // numbered consecutively from Missed over the recording
	Tokens     Tokens    `json:"token_ids"`
	Salt       string    `json:"cache_salt"`
	Lora       string    `json:"lora_name"`
	Multimodal []Item    `json:"multimodal"`
	Tier       string    `json:"tier"`  // the field of a /query response to compare: "gpu" or "cpu"
	Truth      int       `json:"truth"` // tokens
	// FullAttention is the number of leading tokens that a hybrid model's full-attention group holds on the device.
	// It is nil for other models, and in older recordings.
	FullAttention *int `json:"full_attention"`

	// Only the first step has these.
	Missed        uint64 `json:"missed"`          // batches published before the recording
	NoFullReports bool   `json:"no_full_reports"` // the worker's registration option
	BlockSize     uint32 `json:"block_size"`      // the registered block size
}

// Item is a multimodal item as /query takes it.
type Item struct {
	Identifier string `json:"identifier"`
	Offset     int    `json:"offset"`
	Length     int    `json:"length"`
}

// Payload is one batch as the engine's publisher encoded it.
type Payload []byte

// UnmarshalText decodes hexadecimal text.
func (p *Payload) UnmarshalText(text []byte) (err error) {
	*p, err = hex.AppendDecode(nil, text)
	return err
}

// Tokens is a prompt.
type Tokens []uint32

// UnmarshalJSON expands [first, count] pairs.
func (t *Tokens) UnmarshalJSON(text []byte) error {
	var ranges [][2]uint32
	err := json.Unmarshal(text, &ranges)
	for _, r := range ranges {
		for i := range r[1] {
			*t = append(*t, r[0]+i)
		}
	}
	return err
}

// Names lists the recordings, such as "vllm-chat".
func Names() (names []string) {
	entries, _ := files.ReadDir("testdata") // embedded, so it exists
	for _, e := range entries {
		if !e.IsDir() {
			names = append(names, strings.TrimSuffix(e.Name(), suffix))
		}
	}
	return names
}

// Load reads a recording.
func Load(name string) (steps []Step, err error) {
	if err := read(name, &steps); err != nil {
		return nil, err
	}
	if len(steps) > 0 && steps[0].BlockSize == 0 {
		steps[0].BlockSize = BlockSize
	}
	return steps, nil
}

func read(name string, content any) error {
	f, err := files.Open("testdata/" + name + suffix)
	if err != nil {
		return err
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err == nil {
		err = json.NewDecoder(r).Decode(content)
	}
	if err != nil {
		return fmt.Errorf("read recording %s: %w", name, err)
	}
	return nil
}
