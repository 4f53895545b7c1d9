package main

import (
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockengine"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/mockfleet"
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
	body := strings.Split((&demoChat{}).text(), "'")[1]
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		res, err := http.Post(url, "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(res.Body)
		res.Body.Close()
		if res.Header.Get("X-Kvcluster-Predicted-Tokens") == "4" && strings.Contains(string(text), `"cached_tokens":4`) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%v %s", res.Header, text)
		}
	}
}

func TestProxyAndDiscoveryUsage(t *testing.T) {
	cleanEnvironment(t)
	for args, want := range map[string]string{
		"register 7":                          "engine URL",
		"register 7 tcp://h:1":                "--model",
		"register http://user:secret@h":       "remove the credentials",
		"register http://h --replay tcp://h:": "omit --rank",
		"proxy --refresh 0s":                  "above 0",
		"proxy --listen 8080":                 "host:port",
		"proxy --allow-route version":         "optional method and a path",
		"picker --session-header a:b":         "header name",
		"proxy --load-peers h":                "host:port",
		"picker --load-peers h:1":             "needs --metrics-listen",
		"bench routing --engines 0":           "1 to 256",
	} {
		if code, _, errs := kvcluster(t, strings.Fields(args)...); code != exitUsage || !strings.Contains(errs, want) || strings.Contains(errs, "secret") {
			t.Errorf("%s: exit code %d, %q", args, code, errs)
		}
	}
}
