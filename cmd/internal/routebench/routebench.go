// Package routebench replays a trace over mock engines under three routing policies and
// compares cache reuse, load balance and latency.
//
// The engines run in virtual time, so the load at each arrival does not depend on the speed of
// the machine. Requests, events and queries use real sockets. The replay never waits for the
// index, and it runs faster than the trace, which magnifies the proxy's ingest lag.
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

	"github.com/kvcluster/kvcluster/chaos/trace"
)

// Policy is a way to choose the engine.
type Policy string

// The policies.
const (
	RoundRobin Policy = "round robin"
	Proxy      Policy = "proxy"
	TrueCaches Policy = "picker, true caches"
)

// The proxy's targets.
const (
	MinReuse     = 0.95 // of the reuse with true caches
	MaxImbalance = 1.25 // busiest engine over the mean
)

// Config describes a benchmark.
type Config struct {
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
	Delivery                  []time.Duration // from sending a request to its arrival at the engine; sorted
	Fallbacks                 int             // requests that the proxy routed without complete scores
}

// Report holds the result of each policy.
type Report struct{ RoundRobin, Proxy, TrueCaches Result }

// Run replays the trace once per policy, each time on new engines.
func Run(ctx context.Context, cfg Config) (r Report, err error) {
	r.RoundRobin.Policy, r.Proxy.Policy, r.TrueCaches.Policy = RoundRobin, Proxy, TrueCaches
	for _, result := range []*Result{&r.RoundRobin, &r.TrueCaches, &r.Proxy} {
		cfg.Log.Info("replaying", "policy", result.Policy, "requests", len(cfg.Trace.Requests))
		if err := replay(ctx, cfg, result); err != nil {
			return r, fmt.Errorf("replay with %s: %w", result.Policy, err)
		}
	}
	return r, nil
}

// imbalance returns the maximum over the mean.
func imbalance(byEngine []int) float64 {
	sum := 0
	for _, n := range byEngine {
		sum += n
	}
	return float64(slices.Max(byEngine)*len(byEngine)) / float64(max(sum, 1))
}

func (r Result) deliveryMs(percentile int) float64 {
	return r.Delivery[(len(r.Delivery)-1)*percentile/100].Seconds() * 1000
}

// Check returns an error for each target that the proxy missed.
func (r Report) Check() (err error) {
	if float64(r.Proxy.Reused) < MinReuse*float64(r.TrueCaches.Reused) {
		err = fmt.Errorf("the proxy reused %d tokens, below %.0f%% of the %d with true caches", r.Proxy.Reused, 100*MinReuse, r.TrueCaches.Reused)
	}
	if worst := max(imbalance(r.Proxy.Requests), imbalance(r.Proxy.Computed)); worst > MaxImbalance {
		err = errors.Join(err, fmt.Errorf("the proxy's busiest engine has %.2f times the mean load, above %.2f", worst, MaxImbalance))
	}
	return err
}

// Print writes the comparison as a table.
func (r Report) Print(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "POLICY\tREUSED TOKENS\tOF PROMPTS\tBUSIEST/MEAN: REQUESTS\tCOMPUTED TOKENS\tDELIVERY P50\tP99")
	for _, x := range []Result{r.RoundRobin, r.Proxy, r.TrueCaches} {
		fmt.Fprintf(t, "%s\t%d\t%.1f%%\t%.2f\t%.2f\t%.2f ms\t%.2f ms\n", x.Policy, x.Reused, 100*float64(x.Reused)/float64(x.Prompt),
			imbalance(x.Requests), imbalance(x.Computed), x.deliveryMs(50), x.deliveryMs(99))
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
