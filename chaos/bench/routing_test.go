package bench_test

import (
	"log/slog"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench/routebench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/testtier"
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
	programs := routebench.Programs{Kvcluster: buildCommand(t)}
	r, err := routebench.Run(t.Context(), routebench.Config{Programs: programs, Trace: tr, Engines: 4, Capacity: 8192, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	prompt := 0
	for i := range tr.Requests {
		prompt += tr.PromptTokens(i)
	}
	for _, x := range []routebench.Result{r.RoundRobin, r.Proxy, r.TrueCaches} {
		if x.Prompt != prompt || len(x.Delivery) != len(tr.Requests) {
			t.Errorf("%s: %d of %d tokens in %d requests", x.Policy, x.Prompt, prompt, len(x.Delivery))
		}
	}
	if r.TrueCaches.Reused <= r.RoundRobin.Reused || r.Proxy.Predicted == 0 || r.Proxy.Predicted > r.Proxy.Reused {
		t.Errorf("reused: round robin %d, true caches %d, proxy %d with %d predicted", r.RoundRobin.Reused, r.TrueCaches.Reused, r.Proxy.Reused, r.Proxy.Predicted)
	}
}
