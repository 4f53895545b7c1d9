package main

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func startChatMocks(t *testing.T, engines int, flags ...string) (urls []string) {
	t.Helper()
	out, _ := beside(t, append([]string{"mock", "--chat", fmt.Sprint("--workers=", engines)}, flags...)...)
	eventually(t, "the mock prints no URLs", func() bool {
		urls = strings.Fields(out.String())
		return len(urls) == engines
	})
	return urls
}

func TestMockServesChatsBehindAProxy(t *testing.T) {
	cleanEnvironment(t)
	urls := startChatMocks(t, 2, "--model=m", "--block-size=4")
	startRouter(t, "proxy", append(urls, "--node-listen=127.0.0.1:0")...).awaitHit("m")
}

func TestMockRunsOnlyAsManyChatsAsItHasSlots(t *testing.T) {
	cleanEnvironment(t)
	engine := &runningRouter{url: startChatMocks(t, 1, "--slots=2", "--decode-rate=10")[0]}
	for range 3 {
		body := strings.NewReader(`{"model":"mock","prompt":"a","max_tokens":60000,"stream":true}`)
		res, err := http.Post(engine.url+"/v1/completions", "application/json", body)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
	}
	await(t, func() string { return engine.call("/metrics", "") }, "num_requests_running 2\n", "num_requests_waiting 1\n")
}

func TestMockChatUsage(t *testing.T) {
	cleanEnvironment(t)
	for flags, want := range map[string]string{
		"--slots=0":              "--slots must be at least 1",
		"--decode-rate=NaN":      "--decode-rate 0.01 to",
		"--prefill-rate=0":       "--prefill-rate must be 1",
		"--base-port=65535":      "base port",
		"--register=127.0.0.1:1": "kvcluster register",
	} {
		if code, _, errs := kvcluster(t, "mock", "--chat", flags); code != exitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, %q", flags, code, errs)
		}
	}
}
