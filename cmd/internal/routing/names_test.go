package routing

import (
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
)

// testCatalog takes "MODEL KIND ADAPTER..." for each worker. A worker without a kind lists nothing.
func testCatalog(old *catalog, workers ...string) *catalog {
	var targets []*target
	for i, worker := range workers {
		words, e := strings.Fields(worker), newEngine(&url.URL{})
		if len(words) > 1 {
			cards := []engineapi.Model{{ID: words[0], Owner: words[1]}}
			for _, name := range words[2:] {
				cards = append(cards, engineapi.Model{ID: name, Parent: words[0], JSON: json.RawMessage(`{"id":"` + name + `","root":"/r"}`)})
			}
			e.cards.Store(&cards)
		}
		targets = append(targets, &target{targetKey: targetKey{worker: fmt.Sprint(i)}, model: words[0], engine: e})
	}
	return newCatalog(targets, old)
}

func TestResolve(t *testing.T) {
	sglang, mixed := testCatalog(nil, "s3://m sglang", "s3://m sglang a"), testCatalog(nil, "m sglang a", "n sglang", "o vllm")
	shrunk := testCatalog(testCatalog(mixed, "m sglang a"), "m sglang a")
	for _, c := range []struct {
		catalog             *catalog
		path, members, want string
	}{
		{sglang, ChatPath, `"model":"s3://m"`, "s3://m/ 01"},
		{sglang, ChatPath, `"model":"s3://m: a"`, "s3://m/a 1"},
		{sglang, ChatPath, `"model":"s3://m:"`, "s3://m/ 01"},
		{sglang, ChatPath, `"lora_path":["a"]`, "s3://m/a 1"},
		{sglang, ChatPath, `"lora_path":"b"`, "s3://m/b 01 unlisted"},
		{sglang, ChatPath, `"lora_path":"` + strings.Repeat("x", 300) + `"`, "/ 01 unlisted"},
		{sglang, MessagesPath, `"lora_path":"a"`, "s3://m/ 01"},
		{sglang, ResponsesPath, `"model":"s3://m:a"`, "s3://m/ 1"},
		{sglang, GeneratePath, `"model":"s3://m:a"`, "s3://m/ 01"},
		{mixed, ChatPath, `"model":"m:a"`, "m/a 0"},
		{mixed, ChatPath, `"model":"n:a"`, "n/a 1 unlisted"},
		{mixed, ChatPath, `"model":"o","lora_path":"a"`, "o/ 2"},
		{mixed, ChatPath, `"model":"typo"`, "/ 2 unlisted"}, // SGLang would answer it
		{mixed, ChatPath, ``, "none"},
		{shrunk, ChatPath, `"model":"n"`, "none"},
		{shrunk, ChatPath, `"model":"n:a"`, "none"},
		{shrunk, ChatPath, `"model":"default"`, "m/ 0"},
		{testCatalog(nil, "m"), ChatPath, `"model":"m:a"`, "m/a 0 unlisted"}, // the engine's key is unknown
		{testCatalog(nil, "m", "m vllm"), ChatPath, `"model":"m","lora_path":"a"`, "m/ 01"},
		{testCatalog(nil), ChatPath, `"model":"m"`, "none"},
	} {
		got := "none"
		if m, ok := c.catalog.resolve(c.path, mustParse(t, "{"+c.members+"}")); ok {
			got = m.base + "/" + m.lora + " "
			for _, t := range m.targets {
				got += t.worker
			}
			if m.unlisted {
				got += " unlisted"
			}
		}
		if got != c.want {
			t.Errorf("%s %.60s: got %q, want %q", c.path, c.members, got, c.want)
		}
	}
	if got := string(mixed.card("m:a")); got != `{"id":"m:a","root":"/r"}` || mixed.card("a") != nil {
		t.Errorf("the adapter is listed as %s", got)
	}
}
