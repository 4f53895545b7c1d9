package routebench

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/chaos/trace"
)

// The full targets depend on ingest lag and are checked by the command. This test covers
// what holds on any machine.
func TestEveryPolicyServesTheWholeTrace(t *testing.T) {
	testtier.Long.Require(t)
	g := trace.DefaultGenerate(120)
	g.MaxTokens = 4000
	tr, err := trace.Generate(g)
	if err != nil {
		t.Fatal(err)
	}
	r, err := Run(t.Context(), Config{Trace: tr, Engines: 4, Capacity: 8192, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	prompt := 0
	for i := range tr.Requests {
		prompt += tr.PromptTokens(i)
	}
	for _, x := range []Result{r.RoundRobin, r.Proxy, r.TrueCaches} {
		if x.Prompt != prompt || len(x.Delivery) != len(tr.Requests) {
			t.Errorf("%s: %d of %d tokens in %d requests", x.Policy, x.Prompt, prompt, len(x.Delivery))
		}
	}
	if r.TrueCaches.Reused <= r.RoundRobin.Reused || r.Proxy.Predicted == 0 || r.Proxy.Predicted > r.Proxy.Reused {
		t.Errorf("reused: round robin %d, true caches %d, proxy %d with %d predicted", r.RoundRobin.Reused, r.TrueCaches.Reused, r.Proxy.Reused, r.Proxy.Predicted)
	}
}

func TestCheckNamesEachMissedTarget(t *testing.T) {
	even := []int{5, 3}
	r := Report{Proxy: Result{Reused: 95, Requests: even, Computed: even}, TrueCaches: Result{Reused: 100}}
	if err := r.Check(); err != nil {
		t.Errorf("at both limits: %v", err)
	}
	r.Proxy.Reused, r.Proxy.Computed = 94, []int{6, 2}
	if err := r.Check(); err == nil || !strings.Contains(err.Error(), "94 tokens") || !strings.Contains(err.Error(), "1.50 times") {
		t.Errorf("past both limits: %v", err)
	}
}
