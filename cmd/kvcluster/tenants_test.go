package main

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

// The engine gets its own priority header only from a tenant whose priority is high.
func TestRouterFollowsTheTenantsFileOfTheManual(t *testing.T) {
	cleanEnvironment(t)
	manual, err := os.ReadFile("../../docs/sharing.md")
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(string(manual))[1]
	file := inputFile(t, example)
	index := routingtest.NewFake(t)
	engine := routingtest.NewEngine(t)
	index.List(routingtest.Worker("a", "default", engine.URL))
	addressFile := filepath.Join(t.TempDir(), "address")
	beside(t, "proxy", "--server", index.URL, "--listen", "127.0.0.1:0", "--address-file", addressFile, "--tenants-file", file)
	var proxy string
	awaitPriority := func(want string) {
		t.Helper()
		awaitTrue(t, func() string {
			address, _ := os.ReadFile(addressFile) // the request fails without it
			proxy = "http://" + strings.TrimSpace(string(address))
			res, text, err := routingtest.Send(t.Context(), proxy, "POST "+request.CompletionsPath, `{"model":"m","prompt":[1]}`,
				"Authorization", "Bearer sk-chat", "X-Vllm-Priority", "-1")
			if _, h := engine.Last(request.CompletionsPath); err != nil || res.StatusCode != http.StatusOK || h.Get("X-Vllm-Priority") != want {
				return fmt.Sprintf("the engine received %v, and the client %q, %v", h, text, err)
			}
			return ""
		})
	}
	awaitPriority("-1")

	rewrite(t, file, "sk-chat")
	routingtest.Await(t, `kvcluster_secret_invalid{flag="--tenants-file"} 1`, func() string { return bodyOf(t, proxy+"/metrics") })
	awaitPriority("-1")
	if metrics := bodyOf(t, proxy+"/metrics"); strings.Contains(metrics, "sk-chat") {
		t.Errorf("the metrics have a key:\n%s", metrics)
	}

	rewrite(t, file, strings.Replace(example, "priority: high", "priority: normal", 1))
	awaitPriority("")
}
