package server

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// Two workers have the same scores, and only one of them can serve the prefix from host memory.
func TestPrefixesShowAHostCopy(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	f.register("2", 0)
	f.register("2", 1)
	f.fake.hold("1", 0, indexer.Device, 0, 7, 8)
	f.fake.hold("2", 0, indexer.Device, 0, 7, 8)
	f.fake.hold("2", 0, indexer.Host, 0, 7, 8)
	f.fake.hold("2", 1, indexer.Disk, 0, 7, 8)
	f.fake.hold("2", 1, indexer.External, 0, 7)
	query := func(more string) response {
		return f.post("/query_by_hash", `{"model_name":"m","block_hashes":[7,8,9]`+more+`}`)
	}
	const scores = `"longest_matched":8,"gpu":8,"cpu":8,"disk":8`
	query(`,"prefixes":true`).want(t, 200, `{"scores":{"1":{"0":8},"2":{"0":8}},"frequencies":[],"instances":{
		"1":{`+scores+`,"dp":{"0":8},"prefixes":{"0":{"full_attention":8,"cpu":0,"disk":0,"external":0}}},
		"2":{`+scores+`,"dp":{"0":8,"1":0},"prefixes":{
			"0":{"full_attention":8,"cpu":8,"disk":0,"external":0},
			"1":{"full_attention":0,"cpu":0,"disk":8,"external":4}}}}}`)
	for _, unasked := range []string{"", `,"prefixes":false`, `,"prefixes":null`} {
		query(unasked).want(t, 200, `{"scores":{"1":{"0":8},"2":{"0":8}},"frequencies":[],"instances":{
			"1":{`+scores+`,"dp":{"0":8}},"2":{`+scores+`,"dp":{"0":8,"1":0}}}}`)
	}
	if a := query(`,"prefixes":1`); a.status != 422 || !strings.Contains(a.body, "prefixes: ") {
		t.Errorf("a number for prefixes: %d %s", a.status, a.body)
	}

	compact := f.do("POST", "/query_by_hash", "application/json", `{"model_name":"m","block_hashes":[7,8],"prefixes":true}`, "Accept", api.CompactScores)
	ranks, err := api.ParseCompactScores([]byte(compact.body), nil)
	if err != nil {
		t.Fatal(err)
	}
	want := []api.Prefixes{{FullAttention: 8}, {FullAttention: 8, CPU: 8}, {Disk: 8, External: 4}}
	if d := cmp.Diff(want, ranks.Prefixes); d != "" {
		t.Errorf("compact prefixes (-want +got):\n%s", d)
	}
}

// Both encodings give every rank the prefixes that it stored.
func TestPrefixesOfEveryKindOfModel(t *testing.T) {
	const workers = 12
	for _, kind := range fleetKinds {
		want := map[api.ID]api.Prefixes{}
		for slot := range indexer.Slot(workers) {
			p := api.Prefixes{FullAttention: uint64(deviceBlocks(slot) * fleetBlockSize)}
			if kind.host {
				chunk := max(1, int(kind.traits.Chunk))
				p.CPU = uint64(hostBlocks(slot) / chunk * chunk * fleetBlockSize)
			}
			want[api.ID(fmt.Sprint(slot))] = p
		}
		f := newFleet(t, kind, workers)
		r := f.router(t)
		form := queryForm{fields: map[string]any{"model_name": "m", "prefixes": true}}
		var scores api.Scores
		if err := json.Unmarshal(f.query(t, r, form).response(t), &scores); err != nil {
			t.Fatal(err)
		}
		form.accept = api.CompactScores
		compact, err := api.ParseCompactScores(f.query(t, r, form).response(t), nil)
		if err != nil {
			t.Fatal(err)
		}
		for encoding, s := range map[string]*api.RankScores{"JSON": scores.ByRank(), "compact": compact} {
			got := map[api.ID]api.Prefixes{}
			for i, run := range s.Runs {
				for _, rank := range s.Table.Ranks[run.First:run.End] {
					got[rank.Instance] = s.Prefixes[i]
				}
			}
			if d := cmp.Diff(want, got); d != "" {
				t.Errorf("%s, %s (-want +got):\n%s", kind.name, encoding, d)
			}
		}
	}
}

// A hybrid model's sequence hashes lead through its own tree, for queries and explanations alike.
func TestSequenceHashesOfAHybridModel(t *testing.T) {
	f := newFleet(t, fleetKind{traits: catalog.Traits{Hybrid: true}}, 1)
	r := f.router(t)
	want := fmt.Sprintf(`"gpu":%d`, (deviceBlocks(0)-checkpointGap)*fleetBlockSize)
	for _, path := range []string{"/query_by_hash", "/explain"} {
		o := f.query(t, r, queryForm{fields: map[string]any{"model_name": "m", "instance_id": 0}, sequence: true})
		o.req.URL.Path = path
		if got := string(o.response(t)); !strings.Contains(got, want) {
			t.Errorf("%s lacks %s: %.300s", path, want, got)
		}
	}
}
