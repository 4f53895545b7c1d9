package fleetbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/transport"
)

// toolRuns is the least number of times that a tool runs.
const toolRuns = 3

// tools measures the routes and the command that describe the whole fleet, and the queries beside them.
func (r *fleetRun) tools(ctx context.Context) error {
	r.stopQueries()
	r.stopQueries = r.queries.start(ctx, loadFactor*r.cfg.QueryRate)
	began := time.Now()
	if err := transport.Sleep(ctx, r.cfg.Window/2); err != nil {
		return err
	}
	r.setLatency("none", r.queries.between(began, time.Now()))
	stopProfiles := r.startProfiles(ctx)
	node := r.cluster.nodes()[0]
	var err error
	for _, route := range []string{"status", "workers", "metrics"} {
		err = errors.Join(err, r.measureTool(ctx, route, func() (body []byte, err error) {
			err = node.HTTP.Get(ctx, "/"+route, nil, &body)
			return body, err
		}))
	}
	err = errors.Join(err, r.measureTool(ctx, "command", func() ([]byte, error) { return r.statusCommand(ctx, node.URL) }))
	r.setMarks(r.queries.between(began, time.Now()))
	r.stopQueries()
	r.startQueries(ctx)
	return errors.Join(err, stopProfiles())
}

func (r *fleetRun) statusCommand(ctx context.Context, server string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Timeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, r.program, "status", "--server", server).Output()
	if err != nil && len(out) == 0 { // with output, the exit code reports problems
		return nil, fmt.Errorf("kvcluster status: %w", err)
	}
	return out, nil
}

// measureTool repeats a tool. Only the queries that overlap its runs count.
func (r *fleetRun) measureTool(ctx context.Context, name string, run func() ([]byte, error)) error {
	var times []float64
	var beside []outcome
	size := 0
	for first := time.Now(); len(times) < toolRuns || time.Since(first) < r.cfg.Window/2; {
		began := time.Now()
		out, err := run()
		ended := time.Now()
		if err := errors.Join(err, transport.Sleep(ctx, scrapePause)); err != nil {
			return err
		}
		size = len(out)
		times = append(times, milliseconds(ended.Sub(began)))
		for _, o := range r.queries.between(began, time.Now()) {
			if o.done.Add(-o.latency).Before(ended) {
				beside = append(beside, o)
			}
		}
	}
	r.setOwn(name+"_ms", report.NewSpread(times).Median)
	r.setOwn(name+"_kib", float64(size)/1024)
	r.setLatency(name, beside)
	return nil
}

func (r *fleetRun) setLatency(tool string, outcomes []outcome) {
	if len(outcomes) == 0 {
		return
	}
	sorted := slices.SortedFunc(slices.Values(outcomes), func(a, b outcome) int { return cmp.Compare(a.latency, b.latency) })
	r.setOwn(tool+"_query_p50_ms", milliseconds(sorted[len(sorted)/2].latency))
	r.setOwn(tool+"_query_p99_ms", milliseconds(sorted[len(sorted)*99/100].latency))
}

func milliseconds(d time.Duration) float64 { return 1000 * d.Seconds() }
