package releasebench

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
)

// The dialects that others are compared with.
const top, allJSON, compact, hashes = "top", "json", "compact", "hashes"

const jsonType, msgpackType = "application/json", "application/msgpack"

// dialect is a form of request and response.
type dialect struct {
	name  string
	plain string // the dialect of the query that it is compared with

	topK, prefixes bool
	hashField      string // "" = the prompt is tokens
	mooncake       mooncakeDialect
	compact        bool // a packed request and compact scores, as the proxy and the picker use
}

type mooncakeDialect int

const (
	mooncakeDraft mooncakeDialect = iota + 1
	mooncakeJSON
	mooncakeMsgpack
)

var dialects = []dialect{
	{name: top, plain: top, topK: true},
	{name: allJSON, plain: allJSON},
	{name: "prefixes", plain: allJSON, prefixes: true},
	{name: compact, plain: compact, compact: true},
	{name: "compact-prefixes", plain: compact, compact: true, prefixes: true},
	{name: hashes, plain: hashes, topK: true, hashField: "block_hashes"},
	{name: "sequence", plain: hashes, topK: true, hashField: "seq_hashes"},
	{name: "mooncake-draft", plain: allJSON, mooncake: mooncakeDraft},
	{name: "mooncake", plain: allJSON, mooncake: mooncakeJSON},
	{name: "mooncake-msgpack", plain: allJSON, mooncake: mooncakeMsgpack},
}

// call returns the encoded query of a case.
func (d *dialect) call(c *pacedfleet.Case, engine pacedfleet.Engine) driver.Call {
	fields := d.scope()
	if d.hashField != "" {
		fields[d.hashField] = d.hashes(c, engine)
		return driver.Post("/query_by_hash", jsonType, bench.Must(json.Marshal(fields)))
	}
	if c.Query.Lora != "" {
		fields["lora_name"] = c.Query.Lora
	}
	if c.Query.Multimodal != nil {
		fields["multimodal"] = c.Query.Multimodal
	}
	if d.compact {
		call := driver.Post("/query", api.PackedQuery, driver.Packed(fields, c.Query.Tokens))
		call.Header.Set("Accept", api.CompactScores+api.CompactScoresDoubts)
		return call
	}
	fields["token_ids"] = c.Query.Tokens
	if d.mooncake == mooncakeMsgpack {
		var body bytes.Buffer
		encoder := msgpack.NewEncoder(&body)
		encoder.SetCustomStructTag("json")
		encoder.UseCompactInts(true)
		bench.Check(encoder.Encode(fields))
		return driver.Post("/query", msgpackType, body.Bytes())
	}
	return driver.Post("/query", jsonType, bench.Must(json.Marshal(fields)))
}

// scope returns the fields of a request that do not depend on the prompt.
func (d *dialect) scope() map[string]any {
	switch d.mooncake {
	case mooncakeDraft:
		return map[string]any{"model": pacedfleet.Model}
	case mooncakeJSON, mooncakeMsgpack:
		return map[string]any{"model": pacedfleet.Model, "block_size": pacedfleet.BlockSize}
	}
	fields := map[string]any{"model_name": pacedfleet.Model}
	if d.topK {
		fields["top_k"] = workload.TopK
	}
	if d.prefixes {
		fields["prefixes"] = true
	}
	return fields
}

func (d *dialect) hashes(c *pacedfleet.Case, engine pacedfleet.Engine) []uint64 {
	var spans []blockhash.Span
	for _, m := range c.Query.Multimodal {
		spans = append(spans, blockhash.Span{Offset: m.Offset, Length: m.Length, Hash: blockhash.ItemHash([]byte(m.Identifier))})
	}
	content := blockhash.Content{Tokens: c.Query.Tokens, BlockSize: pacedfleet.BlockSize, Window: pacedfleet.BlockSize + engine.Lookahead}
	locals := content.WithSpans(spans).AppendLocals(nil, blockhash.NamespaceSeed(c.Query.Lora, ""))
	if d.hashField == "seq_hashes" {
		return blockhash.AppendSequence(nil, locals)
	}
	return locals
}

// holdings has what a response says of each worker. The fields that its dialect lacks are 0.
type holdings map[api.ID]pacedfleet.Holding

// parse decodes a response. It updates the rank table of compact scores.
func (d *dialect) parse(body []byte, table **api.RankTable) (holdings, error) {
	switch {
	case d.compact:
		return parseCompact(body, table)
	case d.mooncake != 0:
		return parseMooncake(body, d.mooncake)
	}
	var scores api.Scores
	err := json.Unmarshal(body, &scores)
	found := holdings{}
	for id, s := range scores.Instances {
		found[api.ID(id)] = pacedfleet.Holding{Tiers: api.Tiers{GPU: s.GPU, CPU: s.CPU, Disk: s.Disk}, Prefixes: s.Prefixes["0"]}
	}
	return found, err
}

func parseCompact(body []byte, table **api.RankTable) (holdings, error) {
	scores, err := api.ParseCompactScores(body, *table)
	if err != nil {
		return nil, err
	}
	*table = scores.Table
	found := holdings{}
	for i, run := range scores.Runs {
		h := pacedfleet.Holding{Tiers: run.Tiers}
		if scores.Prefixes != nil {
			h.Prefixes = scores.Prefixes[i]
		}
		for _, rank := range scores.Table.Ranks[run.First:run.End] {
			found[rank.Instance] = h
		}
	}
	return found, nil
}

// parseMooncake reads the two fields that mean the same in all three dialects.
func parseMooncake(body []byte, dialect mooncakeDialect) (holdings, error) {
	type instances map[string]struct {
		Longest uint64 `json:"longest_matched" msgpack:"longest_matched"`
		GPU     uint64
	}
	var response struct {
		Data, Default instances // the latter is the tenant
		Instances     instances `msgpack:"instances"`
	}
	unmarshal := json.Unmarshal
	if dialect == mooncakeMsgpack {
		unmarshal = msgpack.Unmarshal
	}
	err := unmarshal(body, &response)
	listed := map[mooncakeDialect]instances{mooncakeDraft: response.Data, mooncakeJSON: response.Default, mooncakeMsgpack: response.Instances}[dialect]
	found := holdings{}
	for id, s := range listed {
		found[api.ID(id)] = pacedfleet.Holding{Tiers: api.Tiers{GPU: s.GPU, Disk: s.Longest}}
	}
	return found, err
}

// check compares a response with what the fleet's workers hold.
func (d *dialect) check(found holdings, c *pacedfleet.Case, workers int) error {
	if d.mooncake != mooncakeJSON && d.mooncake != mooncakeMsgpack { // which also list the workers without a hit
		workers = c.Holders(workers, d.prefixes)
	}
	if d.topK {
		workers = min(workers, workload.TopK)
	}
	if len(found) != workers {
		return fmt.Errorf("%w: %d workers have a score, expected %d", bench.ErrWrongAnswers, len(found), workers)
	}
	if _, listed := found[c.Worker]; !listed && c.Own.Tiers != c.Others.Tiers {
		return fmt.Errorf("%w: the best worker, %s, has no score", bench.ErrWrongAnswers, c.Worker)
	}
	for id, got := range found {
		want := c.Of(id)
		if !d.prefixes {
			want.Prefixes = api.Prefixes{}
		}
		if d.mooncake != 0 {
			want.CPU = 0
		}
		if got != want {
			return fmt.Errorf("%w: worker %s has %+v of %d tokens, expected %+v", bench.ErrWrongAnswers, id, got, len(c.Query.Tokens), want)
		}
	}
	return nil
}
