package fleet

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// testCatalog takes "MODEL KIND ADAPTER..." for each worker. A worker without a kind lists nothing.
func testCatalog(old *Catalog, workers ...string) *Catalog {
	var targets []*scheduler.Target
	for i, worker := range workers {
		words := strings.Fields(worker)
		e := new(upstream.Engine)
		if len(words) > 1 {
			cards := []engineapi.Model{{ID: words[0], Owner: words[1]}}
			for _, name := range words[2:] {
				cards = append(cards, engineapi.Model{ID: name, Parent: words[0], JSON: json.RawMessage(`{"id":"` + name + `","root":"/r"}`)})
			}
			e.SetModels(cards)
		}
		targets = append(targets, &scheduler.Target{Key: scheduler.Key{Worker: fmt.Sprint(i)}, Model: words[0], Engine: e})
	}
	return newCatalog(targets, old)
}

func TestResolve(t *testing.T) {
	sglang := testCatalog(nil, "s3://m sglang", "s3://m sglang a")
	mixed := testCatalog(nil, "m sglang a", "n sglang", "o vllm")
	shrunk := testCatalog(testCatalog(mixed, "m sglang a"), "m sglang a")
	for _, c := range []struct {
		catalog             *Catalog
		path, members, want string
	}{
		{sglang, request.ChatPath, `"model":"s3://m"`, "s3://m/ 01"},
		{sglang, request.ChatPath, `"model":"s3://m: a"`, "s3://m/a 1"},
		{sglang, request.ChatPath, `"model":"s3://m:"`, "s3://m/ 01"},
		{sglang, request.ChatPath, `"lora_path":["a"]`, "s3://m/a 1"},
		{sglang, request.ChatPath, `"lora_path":"b"`, "s3://m/b 01 unlisted"},
		{sglang, request.ChatPath, `"lora_path":"` + strings.Repeat("x", 300) + `"`, "/ 01 unlisted"},
		{sglang, request.MessagesPath, `"lora_path":"a"`, "s3://m/ 01"},
		{sglang, request.ResponsesPath, `"model":"s3://m:a"`, "s3://m/ 1"},
		{sglang, request.GeneratePath, `"model":"s3://m:a"`, "s3://m/ 01"},
		{mixed, request.ChatPath, `"model":"m:a"`, "m/a 0"},
		{mixed, request.ChatPath, `"model":"n:a"`, "n/a 1 unlisted"},
		{mixed, request.ChatPath, `"model":"o","lora_path":"a"`, "o/ 2"},
		{mixed, request.ChatPath, `"model":"typo"`, "/ 2 unlisted"}, // SGLang would answer it
		{mixed, request.ChatPath, ``, "none"},
		{shrunk, request.ChatPath, `"model":"n"`, "none"},
		{shrunk, request.ChatPath, `"model":"n:a"`, "none"},
		{shrunk, request.ChatPath, `"model":"default"`, "m/ 0"},
		{testCatalog(nil, "m"), request.ChatPath, `"model":"m:a"`, "m/a 0 unlisted"}, // the engine's key is unknown
		{testCatalog(nil, "m", "m vllm"), request.ChatPath, `"model":"m","lora_path":"a"`, "m/ 01"},
		{testCatalog(nil), request.ChatPath, `"model":"m"`, "none"},
	} {
		fields, err := request.Parse([]byte("{" + c.members + "}"))
		if err != nil {
			t.Fatal(err)
		}
		got := "none"
		if m, ok := c.catalog.Resolve(c.path, fields); ok {
			got = m.Base + "/" + m.Lora + " "
			for _, t := range m.Targets {
				got += t.Worker
			}
			if m.Unlisted {
				got += " unlisted"
			}
		}
		if got != c.want {
			t.Errorf("%s %.60s: got %q, want %q", c.path, c.members, got, c.want)
		}
	}
	if got := string(mixed.Card("m:a")); got != `{"id":"m:a","root":"/r"}` || mixed.Card("a") != nil {
		t.Errorf("the adapter is listed as %s", got)
	}
}

// A worker is "ENGINE MODEL KIND ADAPTER...". Each engine also serves the name prod.
func TestNamesOfSeveralModels(t *testing.T) {
	catalog := func(workers ...string) *Catalog {
		var targets []*scheduler.Target
		engines := map[string]*upstream.Engine{}
		for i, worker := range workers {
			worker, draining := strings.CutSuffix(worker, " drains")
			words := strings.Fields(worker)
			if engines[words[0]] == nil {
				cards := []engineapi.Model{{ID: words[1], Owner: words[2]}, {ID: "prod"}}
				for _, name := range words[3:] {
					cards = append(cards, engineapi.Model{ID: name, Parent: words[1]})
				}
				engines[words[0]] = new(upstream.Engine)
				engines[words[0]].SetModels(cards)
			}
			targets = append(targets, &scheduler.Target{Key: scheduler.Key{Worker: fmt.Sprint(i)}, Model: words[1], Engine: engines[words[0]], Draining: draining})
		}
		return newCatalog(targets, nil)
	}
	vllm := catalog("x blue vllm a", "y green vllm a blue")
	sglang := catalog("x blue sglang a b", "y green sglang a", "z red vllm")
	for _, c := range []struct {
		catalog             *Catalog
		path, members, want string
	}{
		{vllm, request.ChatPath, `"model":"prod"`, "blue/0 green/1"},
		{vllm, request.ChatPath, `"model":"a"`, "blue/a0 green/a1"},
		{vllm, request.ChatPath, `"model":"blue"`, "blue/0 green/blue1"},
		{sglang, request.ChatPath, `"model":"prod"`, "blue/0 green/1 red/2"},
		{sglang, request.ChatPath, `"model":"prod:a"`, "blue/a0 green/a1"},
		{sglang, request.ChatPath, `"model":"prod:b"`, "blue/b0"},
		{sglang, request.ChatPath, `"model":"prod:c"`, "blue/c0 green/c1"},
		{sglang, request.ChatPath, `"model":"prod","lora_path":"a"`, "blue/a0 green/a1"},
		{sglang, request.GeneratePath, `"model":"prod"`, "blue/0 green/1"},
		{catalog("x blue vllm", "x green vllm"), request.ChatPath, `"model":"prod"`, "blue/0"},
		{catalog("x blue vllm drains", "x green vllm"), request.ChatPath, `"model":"prod"`, "green/1"},
	} {
		fields, _ := request.Parse([]byte("{" + c.members + "}"))
		m, _ := c.catalog.Resolve(c.path, fields)
		parts := m.Parts
		if parts == nil {
			parts = []Model{m}
		}
		var got []string
		for _, part := range parts {
			for _, t := range part.Serving {
				got = append(got, part.Base+"/"+part.Lora+t.Worker)
			}
		}
		if strings.Join(got, " ") != c.want || len(m.Serving) != len(got) {
			t.Errorf("%s %s: got %q of %d ranks, want %q", c.path, c.members, got, len(m.Serving), c.want)
		}
	}
}
