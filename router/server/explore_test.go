package server

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
)

// explore returns the exploration, and a summary of it or the error.
func (f *fixture) explore(asked api.ExploreRequest) (found api.Exploration, summary string) {
	f.t.Helper()
	body, _ := json.Marshal(asked)
	a := f.post("/explore", string(body))
	if a.status != 200 {
		return found, fmt.Sprint(a.status, " ", a.body)
	}
	if err := json.Unmarshal([]byte(a.body), &found); err != nil {
		f.t.Fatal(err)
	}
	summary = fmt.Sprintf("%s/%s of %d:", found.Model, found.Group, found.Searched)
	if e := found.Explanation; e != nil {
		summary += fmt.Sprintf(" %s.%d holds %d of %d", e.Instance, e.Rank, e.Disk, found.Tokens)
	}
	if u := found.Unexplained; u != nil {
		summary += fmt.Sprint(" ", u.Status, " ", u.Text)
	}
	return found, summary + "."
}

func TestExploreChoosesModelWorkerAndRank(t *testing.T) {
	f := setup(t, Config{})
	list, _, path := tokens(16)
	if _, got := f.explore(api.ExploreRequest{Prompt: list}); got != `404 {"error":"no workers are registered"}` {
		t.Errorf("without workers: %s", got)
	}
	f.register("1", 0)
	f.register("2", 0)
	f.register("2", 3)
	f.mustPost("/register", `{"instance_id":3,"endpoint":"tcp://h:3","model_name":"a","block_size":4}`, 201)
	f.mustPost("/register", `{"instance_id":4,"endpoint":"tcp://h:4","model_name":"m","routing_group":"eu","block_size":4}`, 201)
	f.fake.hold("1", 0, indexer.Device, 0, path[:2]...)
	f.fake.hold("2", 3, indexer.Host, 0, path[:3]...)
	f.fake.hold("4", 0, indexer.Device, 0, path[:1]...)
	body := `{"model_name":"m","token_ids":[` + list + `]}`
	for _, c := range []struct {
		asked api.ExploreRequest
		want  string
	}{
		{api.ExploreRequest{Prompt: list}, "m/default of 3: 2.3 holds 12 of 16."},
		{api.ExploreRequest{Prompt: list, Group: "eu"}, "m/eu of 1: 4.0 holds 4 of 16."},
		{api.ExploreRequest{Prompt: list, Instance: "3"}, "m/default of 3: 3.0 holds 0 of 16."},
		{api.ExploreRequest{Prompt: list, Instance: "4"}, "m/default of 3: 4.0 holds 4 of 16."},
		{api.ExploreRequest{Prompt: list, Instance: "typo"}, `m/default of 3: 404 worker "typo" not found`},
		{api.ExploreRequest{Prompt: list, Rank: new(uint32(9))}, "m/default of 3: 404 instance 2 dp_rank 9 not found"},
		{api.ExploreRequest{Prompt: "9 9 9 9", Instance: "4"}, "m/eu of 3: 4.0 holds 0 of 4."},
		{api.ExploreRequest{Prompt: `{"candidates":[1],"token_ids":[` + list + `]}`, Instance: "2"}, "m/default of 3: 2.3 holds 12 of 16."},
		{api.ExploreRequest{Prompt: `{"input_ids":[` + list + `]}`}, "m/default of 3: 2.3 holds 12 of 16."},
		{api.ExploreRequest{Prompt: `{"model":"m","prompt":[` + list + `],"top_k":-1}`}, "m/default of 0: 2.3 holds 12 of 16."},
		{api.ExploreRequest{Prompt: `{"instance_id":1,"token_ids":[` + list + `]}`}, "m/default of 3: 1.0 holds 8 of 16."},
		{api.ExploreRequest{Prompt: `{"instance_id":2,"dp_rank":0,"token_ids":[` + list + `]}`}, "m/default of 3: 2.0 holds 0 of 16."},
		{api.ExploreRequest{Prompt: `{"instance_id":2,"dp_rank":3,"token_ids":[` + list + `]}`, Instance: "1"}, "m/default of 3: 1.0 holds 8 of 16."},
		{api.ExploreRequest{Prompt: `{"instance_id":[],"token_ids":[1]}`}, `400 {"error":"invalid field in the prompt: instance_id is []`},
		{api.ExploreRequest{Prompt: `{"dp_rank":-1,"token_ids":[1]}`}, `400 {"error":"invalid field in the prompt: dp_rank is -1`},
		{api.ExploreRequest{Prompt: body, Instance: "1"}, "m/default of 0: 1.0 holds 8 of 16."},
		{api.ExploreRequest{Prompt: body, Rank: new(uint32(0))}, "m/default of 0: 2.0 holds 0 of 16."},
		{api.ExploreRequest{Prompt: body, Group: "eu"}, "m/eu of 0: 4.0 holds 4 of 16."},
		{api.ExploreRequest{Prompt: body, Model: "a"}, "a/default of 0:."},
		{api.ExploreRequest{Prompt: body, Salt: "s"}, "m/default of 0:."},
		{api.ExploreRequest{Prompt: body, Lora: "l"}, "m/default of 0:."},
		{api.ExploreRequest{Prompt: fmt.Sprint(path), Hashes: true, Salt: "s"}, "m/default of 3: 2.3 holds 12 of 16."},
		{api.ExploreRequest{Prompt: body, Instance: "3"}, "m/default of 0: 404 instance 3 not found in model=m"},
		{api.ExploreRequest{Prompt: body, Model: "x"}, `404 {"error":"no indexer for model=x routing_group=default; registered models: a, m, m (routing group eu)"}`},
		{api.ExploreRequest{Prompt: list, Group: "us"}, `404 {"error":"no indexer for routing_group=us; registered`},
		{api.ExploreRequest{Prompt: `{"token_ids":[1],"top_k":0}`}, `400 {"error":"top_k must be above 0`},
		{api.ExploreRequest{Prompt: `{"token_ids":[1],"multimodal":7}`}, `400 {"error":"invalid field in the prompt: multimodal: `},
	} {
		c.asked.Explain = true
		if _, got := f.explore(c.asked); !strings.HasPrefix(got, c.want) || strings.Contains(got, "column") {
			t.Errorf("%+v:\n got %s\nwant %s", c.asked, got, c.want)
		}
	}
	for i := range maxSearchedGroups {
		f.mustPost("/register", fmt.Sprintf(`{"instance_id":"w%d","endpoint":"tcp://w:1%[1]d","model_name":"m%[1]d","block_size":4}`, i), 201)
	}
	if _, got := f.explore(api.ExploreRequest{Prompt: list}); !strings.HasPrefix(got, `400 {"error":"name the model`) {
		t.Errorf("with many models: %s", got)
	}
	found, got := f.explore(api.ExploreRequest{Prompt: list, Explain: true, Instance: "3"})
	if got != "a/default of 1: 3.0 holds 0 of 16." || !strings.Contains(fmt.Sprint(found.Notes), "only the model of worker 3 was searched") {
		t.Errorf("with many models and a worker: %s %q", got, found.Notes)
	}
}

func TestExploreNotesWhatShapedTheResponse(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	f.register("2", 0)
	f.mustPost("/register", `{"instance_id":3,"endpoint":"tcp://h:3","model_name":"a","block_size":4}`, 201)
	list, _, path := tokens(16)
	f.fake.hold("1", 0, indexer.Device, 0, path[:2]...)
	f.fake.hold("2", 0, indexer.Device, 0, path...)
	with := func(fields string) string { return `{"token_ids":[` + list + `],` + fields + `}` }
	const best = "the best match is worker 2, rank 0, with 16 tokens"
	for _, c := range []struct {
		asked   api.ExploreRequest
		holders int
		want    []string // a part of each ignored field and note
	}{
		{api.ExploreRequest{Prompt: list, Explain: true}, 2, nil},
		{api.ExploreRequest{Prompt: list, Explain: true, Instance: "2"}, 2, nil},
		{api.ExploreRequest{Prompt: list, Explain: true, Instance: "3"}, 2, []string{"worker 3 is explained for its own model, a", best}},
		{api.ExploreRequest{Prompt: list, Rank: new(uint32(1))}, 2, []string{"the rank have no effect"}},
		{api.ExploreRequest{Prompt: with(`"top_k":1`)}, 1, []string{"top_k limits the scores to the best 1"}},
		{api.ExploreRequest{Prompt: with(`"candidates":[]`)}, 0, []string{"candidates limits the scores"}},
		{api.ExploreRequest{Prompt: with(`"instance_id":1`)}, 2, []string{"the worker and the rank have no effect"}},
		{api.ExploreRequest{Prompt: with(`"instance_id":1,"dp_rank":0`), Explain: true}, 2, []string{"instance_id selects", "dp_rank selects", best}},
		{api.ExploreRequest{Prompt: with(`"instance_id":1`), Explain: true, Instance: "2"}, 2, []string{"worker 2 overrides"}},
		{api.ExploreRequest{Prompt: with(`"model_name":"m","tenant_id":"eu","lora_id":3`)}, 2, []string{`"tenant_id"`, `"lora_id"`}},
		{api.ExploreRequest{Prompt: `{"prompt":[` + list + `],"top_k":1}`}, 2, []string{`"top_k"`}},
		{api.ExploreRequest{Prompt: fmt.Sprint(path), Hashes: true, Salt: "s"}, 2, []string{"the salt have no effect"}},
	} {
		found, _ := f.explore(c.asked)
		var scores api.Scores
		err := json.Unmarshal(found.Scores, &scores)
		got := append(found.Ignored, found.Notes...)
		if err != nil || len(scores.Instances) != c.holders || !slices.EqualFunc(got, c.want, strings.Contains) {
			t.Errorf("%+v: got %s and %q, want %d holders and %q", c.asked, found.Scores, got, c.holders, c.want)
		}
	}
}

func TestExploreScoresABodyAsQueryDoes(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	f.register("2", 0)
	list, ids, plain := tokens(16)
	cat := blockhash.ItemHash([]byte("cat"))
	content := blockhash.Content{Tokens: ids, BlockSize: 4, Window: 4, Multimodal: []blockhash.Item{{Block: 1, Hash: cat}, {Block: 2, Hash: cat}}}
	f.fake.hold("1", 0, indexer.Device, 0, content.AppendLocals(nil, blockhash.Seed)...)
	f.fake.hold("2", 0, indexer.Device, 0, plain[:2]...)
	for fields, want := range map[string]string{
		`"multimodal":[{"identifier":"cat","offset":5,"length":7}]`: "1.0 holds 16",

		`"candidates":[1]`: "1.0 holds 4",
		`"top_k":1`:        "2.0 holds 8",
		`"prefixes":true`:  "2.0 holds 8",
	} {
		body := `{"model_name":"m","token_ids":[` + list + `],` + fields + `}`
		found, got := f.explore(api.ExploreRequest{Prompt: body, Explain: true})
		if scores := f.mustPost("/query", body, 200).body; string(found.Scores) != scores || !strings.Contains(got, want) {
			t.Errorf("%s: got %s %s, want %s %s", fields, got, found.Scores, want, scores)
		}
	}
}

func TestExplanationsAreNotTraffic(t *testing.T) {
	f := setup(t, Config{})
	f.register("1", 0)
	list, _, path := tokens(16)
	f.fake.hold("1", 0, indexer.Device, 0, path...)
	counters := func() (lines []string) {
		for line := range strings.Lines(f.get("/metrics").body) {
			name, _, _ := strings.Cut(line, " ")
			ofRuntime := strings.HasPrefix(name, "go_") || strings.HasPrefix(name, "process_")
			counts := strings.Contains(name, "_total") || strings.Contains(name, "_count")
			if counts && !ofRuntime && !strings.Contains(name, `endpoint="/explain"`) {
				lines = append(lines, line)
			}
		}
		return lines
	}
	g, _ := f.fake.rank("1", 0)
	worker, _ := f.fake.View().Worker("1")
	missed := func() uint64 { return f.router.names.MissedQueries(g.ID, &worker.Ranks[0]) }
	missed() // starts the count
	f.mustPost("/query", `{"model_name":"m","token_ids":[9,9,9,9]}`, 200)

	before := fmt.Sprint(counters())
	for _, prompt := range []string{list, "9,9,9,9"} {
		f.mustPost("/explore", `{"prompt":"`+prompt+`","explain":true,"instance_id":1}`, 200)
		f.mustPost("/explain", `{"model_name":"m","instance_id":1,"token_ids":[`+prompt+`]}`, 200)
	}
	if after := fmt.Sprint(counters()); after != before || !strings.Contains(after, "kvcluster_queried_blocks_total 1\n") {
		t.Errorf("the counters were\n%s\nand are\n%s", before, after)
	}
	if n := missed(); n != 1 {
		t.Errorf("the rank has missed %d queries, want 1", n)
	}
}
