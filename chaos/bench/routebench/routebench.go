// Package routebench replays traces over mock engines and compares routers by cache reuse,
// balance, modelled time to first token and CPU. Run is "bench routing" and Compare is
// "bench routers"; both use the replayer in replay.go. Streams is "bench streams", which runs in real time.
//
// The engines run in virtual time, so the load at each arrival does not depend on the speed of
// the machine. The replay never waits for a router's view of the caches. Running faster than
// the trace therefore magnifies every delay in that view, which Matrix.Speeds bounds.
//
// In Compare, time to first token includes the router's measured delay, and 5 ms plus 4.4 µs a token for each
// tokenizing that the request waits for. Tokenizers do not queue, and replicas never decide at the same instant.
//
// This package checks real programs. To tune the policy, use package goodput, which is far faster.
package routebench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/meter"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

// Policy is a way to choose the engine.
type Policy string

// The policies.
const (
	RoundRobin Policy = "round-robin"
	TrueCaches Policy = "true-caches" // our decision function, reading the engines' caches
	Proxy      Policy = "proxy"
	Envoy      Policy = "envoy" // with our picker
	SMG        Policy = "smg"
	SMGSticky  Policy = "smg-sticky" // each session always reaches the same replica
	VLLMKV     Policy = "vllm-router-kv"
	VLLMCache  Policy = "vllm-router-cache"
)

// The proxy's targets.
const (
	MinReuse     = 0.95 // of the reuse with true caches
	MaxImbalance = 1.25 // busiest engine over the mean
)

// Config describes a benchmark.
type Config struct {
	Programs
	Trace    *trace.Trace
	Engines  int
	Capacity int // blocks per engine
	Log      *slog.Logger
}

// Result is the outcome of one policy.
type Result struct {
	Policy                    Policy
	Prompt, Reused, Predicted int             // tokens
	Requests, Computed        []int           // by engine; Computed counts uncached prompt tokens
	Delivery                  []time.Duration // from sending a request to its arrival at the engine
	FirstToken                []time.Duration // at the client: Routing, the engine's own tokenizing, and engine time
	Routing                   []time.Duration // Delivery through a router, plus the modelled tokenizing that it waited for
	Decoding                  time.Duration   // from first to last token, summed over the requests
	Output                    int             // tokens after the first
	Repeats                   []Result        // of a Matrix, whose samples this result pools
	Fallbacks                 int             // requests that kvcluster routed without complete scores
	CPU                       time.Duration   // of the router processes and their index
	Speed                     float64         // trace seconds replayed per second
}

// Report holds the result of each policy.
type Report struct{ RoundRobin, Proxy, TrueCaches Result }

// Run replays the trace once per policy, each time on new engines.
func Run(ctx context.Context, cfg Config) (r Report, err error) {
	r.RoundRobin.Policy, r.Proxy.Policy, r.TrueCaches.Policy = RoundRobin, Proxy, TrueCaches
	for _, result := range []*Result{&r.RoundRobin, &r.TrueCaches, &r.Proxy} {
		cfg.Log.Info("replaying", "policy", result.Policy, "requests", len(cfg.Trace.Requests))
		if err := replay(ctx, &replayer{cfg: cfg, result: result, setup: One, wire: tokenIDs}); err != nil {
			return r, fmt.Errorf("replay with %s: %w", result.Policy, err)
		}
	}
	return r, nil
}

// pool merges the repeats of one replay.
func pool(repeats []Result) Result {
	engines := len(repeats[0].Requests)
	sum := Result{Policy: repeats[0].Policy, Repeats: repeats, Requests: make([]int, engines), Computed: make([]int, engines)}
	for _, r := range repeats {
		sum.Prompt, sum.Reused, sum.Predicted = sum.Prompt+r.Prompt, sum.Reused+r.Reused, sum.Predicted+r.Predicted
		sum.Decoding, sum.Output, sum.Fallbacks = sum.Decoding+r.Decoding, sum.Output+r.Output, sum.Fallbacks+r.Fallbacks
		sum.CPU, sum.Speed = sum.CPU+r.CPU, sum.Speed+r.Speed/float64(len(repeats))
		sum.FirstToken, sum.Delivery = append(sum.FirstToken, r.FirstToken...), append(sum.Delivery, r.Delivery...)
		sum.Routing = append(sum.Routing, r.Routing...)
		// Each repeat may have another busiest engine.
		requests, computed := slices.Sorted(slices.Values(r.Requests)), slices.Sorted(slices.Values(r.Computed))
		for e := range engines {
			sum.Requests[e] += requests[e]
			sum.Computed[e] += computed[e]
		}
	}
	return sum
}

// firstTokenSpread formats a percentile, with its range over the repeats.
func (r Result) firstTokenSpread(percentile float64) string {
	text := fmt.Sprintf("%.0f ms", r.firstTokenMs(percentile))
	if len(r.Repeats) < 2 {
		return text
	}
	each := bench.Map(r.Repeats, func(repeat Result) float64 { return repeat.firstTokenMs(percentile) })
	return fmt.Sprintf("%s (%.0f to %.0f)", text, slices.Min(each), slices.Max(each))
}

func (r Result) deliveryMs(percentile float64) float64 {
	return meter.PercentileMs(r.Delivery, percentile)
}
func (r Result) firstTokenMs(percentile float64) float64 {
	return meter.PercentileMs(r.FirstToken, percentile)
}
func (r Result) reusePercent() float64 { return 100 * float64(r.Reused) / float64(max(r.Prompt, 1)) }

// Check returns an error for each target that the proxy missed.
func (r Report) Check() (err error) {
	if float64(r.Proxy.Reused) < MinReuse*float64(r.TrueCaches.Reused) {
		err = fmt.Errorf("the proxy reused %d tokens, below %.0f%% of the %d with true caches", r.Proxy.Reused, 100*MinReuse, r.TrueCaches.Reused)
	}
	if worst := max(report.MostOverMean(r.Proxy.Requests), report.MostOverMean(r.Proxy.Computed)); worst > MaxImbalance {
		err = errors.Join(err, fmt.Errorf("the proxy's busiest engine has %.2f times the mean load, above %.2f", worst, MaxImbalance))
	}
	return err
}

// Print writes the comparison as a table.
func (r Report) Print(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "POLICY\tREUSED TOKENS\tOF PROMPTS\tBUSIEST/MEAN: REQUESTS\tCOMPUTED TOKENS\tDELIVERY P50\tP99")
	for _, x := range []Result{r.RoundRobin, r.Proxy, r.TrueCaches} {
		fmt.Fprintf(t, "%s\t%d\t%.1f%%\t%.2f\t%.2f\t%.2f ms\t%.2f ms\n", x.Policy, x.Reused, x.reusePercent(),
			report.MostOverMean(x.Requests), report.MostOverMean(x.Computed), x.deliveryMs(50), x.deliveryMs(99))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\nThe proxy reached %.1f%% of the reuse with true caches. It predicted %d cached tokens and routed %d requests without complete scores.\n"+
		"It added %.2f ms at the median and %.2f ms at p99 over direct delivery, excluding tokenization.\n",
		100*float64(r.Proxy.Reused)/float64(max(r.TrueCaches.Reused, 1)), r.Proxy.Predicted, r.Proxy.Fallbacks,
		r.Proxy.deliveryMs(50)-r.RoundRobin.deliveryMs(50), r.Proxy.deliveryMs(99)-r.RoundRobin.deliveryMs(99))
	return err
}
