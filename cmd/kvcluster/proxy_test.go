package main

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/demo"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// Engines are registered by URL alone, and the demo's curl body finds its cache on repetition.
func TestRegisterByURLAndChatThroughTheProxy(t *testing.T) {
	cleanEnvironment(t)
	node := serve(t)
	fleet, err := mockfleet.Start(2, mockengine.Config{Model: "chat", BlockSize: 4}, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = fleet.Close() })
	for i, url := range fleet.URLs {
		ended := make(chan error)
		go func() { ended <- fleet.Engines[i].Run(t.Context()) }()
		t.Cleanup(func() { <-ended })
		for _, want := range []string{"registered ", "already registered: "} {
			if out := ok(t, "register", url, "-s", node); !strings.HasPrefix(out, want+strings.TrimPrefix(url, "http://")+" rank 0") {
				t.Errorf("register: %s", out)
			}
		}
	}
	file := filepath.Join(t.TempDir(), "address")
	beside(t, "proxy", "-s", node, "--listen", "127.0.0.1:0", "--address-file", file)
	url := "http://" + awaitFile(t, file) + "/v1/chat/completions"
	// chat returns the basis, the predicted tokens and the cached ones.
	chat := func(body string) string {
		res, err := http.Post(url, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		return fmt.Sprintf("%s: %s of %s.", res.Header.Get("X-Kvcluster-Basis"), res.Header.Get("X-Kvcluster-Predicted-Tokens"), gjson.GetBytes(text, "usage.prompt_tokens_details.cached_tokens"))
	}
	routingtest.Await(t, ": 4 of 4.", func() string { return chat(strings.Split(chatCommand(&demo.Chat{}), "'")[1]) })

	// The hashes that the proxy remembers are those of a real index.
	first := `{"cache_salt":"s","model":"chat","messages":[{"role":"user","content":"` + strings.Repeat("word ", 1000) + `"}`
	turn := 0 // each is new, because the first of its kind is tokenized and then cached
	routingtest.Await(t, "prefix: 984 of 100", func() string {
		chat(first + "]}")
		turn++
		return chat(first + fmt.Sprintf(`,{"role":"assistant","content":"a"},{"role":"user","content":"q%d"}]}`, turn))
	})
}

func TestProxyAndDiscoveryUsage(t *testing.T) {
	cleanEnvironment(t)
	for args, want := range map[string]string{
		"register 7":                          "engine URL",
		"register http://user:secret@h":       "remove the credentials",
		"register http://h --replay tcp://h:": "omit --rank",
		"proxy --conversation-memory many":    "such as 32M",
		"proxy --refresh 0s":                  "above 0",
		"proxy --listen 8080":                 "host:port",
		"proxy --allow-route version":         "optional method and a path",
		"picker --session-header a:b":         "header name",
		"proxy --load-peers h":                "host:port",
		"picker --load-peers h:1":             "needs --metrics-listen",
	} {
		if code, _, errs := kvcluster(t, strings.Fields(args)...); code != exitUsage || !strings.Contains(errs, want) || strings.Contains(errs, "secret") {
			t.Errorf("%s: exit code %d, %q", args, code, errs)
		}
	}
}
