package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/realtimebench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// fleetLoadFlags size the rows that play a fleet in real time.
type fleetLoadFlags struct {
	Workers int           `help:"Workers of the real-time fleet. Default: 2000, or as many as Dynamo has descriptors for."`
	Rate    float64       `help:"Requests per second of each worker; a request is 25 batches. Default: 0.25."`
	Queries float64       `help:"Queries per second. Default: one per request, or 20 beside Dynamo."`
	Window  time.Duration `help:"Duration of an ingest measurement; the others scale with it. Default: 5s."`
}

type benchRealtimeCmd struct {
	Baseline string   `help:"Another kvcluster binary to compare with in interleaved runs." type:"existingfile" placeholder:"FILE"`
	Only     []string `help:"Rows to measure: one, eight, page1, idle, proxy, picker, growthN, reference16, reference1. Default: the first six."`
	Repeat   int      `help:"Runs of each binary." default:"5" short:"n"`
	fleetLoadFlags
	OwnFirstBlocks bool   `help:"Begin every prompt with its own block, instead of one system prompt. For the rows one, eight and growthN."`
	Quick          bool   `help:"Small inputs, to check that it runs."`
	Out            string `help:"Write realtime.json and the chart realtime.svg into this directory." type:"path" placeholder:"DIR"`
}

// Help explains the rows.
func (benchRealtimeCmd) Help() string {
	return `Plays a fleet in an open loop. Every worker has its own sockets and publishes small batches
with evictions. Sampled scores and all routing decisions are checked.

Rows:
  one, eight     cores, memory, publish-to-visible lag and query latency of one and eight nodes
  page1          the same for one node at page size 1, with a sixteenth of the workers
  idle           CPU of a proxy without requests
  proxy, picker  CPU per request of the router and its node, with 16 workers and with all
  growthN        CPU of 400 workers at --rate 0.5, and of twice their load, on N = 1, 3, 8 or 16 nodes
  reference16    cores of "kvcluster dynamo" for NVIDIA's reference load: 3.49 M block operations and
                 1,944 queries per second, or the largest part of it that this machine keeps up with
  reference1     the same at page size 1: 22 M operations and 780 queries. Both ignore --rate and --queries.

Examples:
  kvcluster bench realtime --only one --repeat 1
  kvcluster bench realtime --only growth1,growth8 --own-first-blocks
  kvcluster bench realtime --baseline ./kvcluster-old --out bench-out`
}

// Run measures and prints.
func (c *benchRealtimeCmd) Run(a *app) error {
	cfg := compare.Config{Only: c.Only, Repeat: c.Repeat, Quick: c.Quick, FleetLoad: compare.FleetLoad(c.fleetLoadFlags)}
	cfg.OwnFirstBlocks = c.OwnFirstBlocks
	if c.Baseline != "" {
		cfg.Baseline = []string{c.Baseline}
	}
	return runComparison(a, realtimebench.Measure, cfg, c.Out)
}

// runComparison measures this program, and prints the rows that succeeded.
func runComparison(a *app, benchmark func(context.Context, compare.Config) (*report.Report, error), cfg compare.Config, out string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	if out != "" {
		if err := os.MkdirAll(out, 0o755); err != nil {
			return fmt.Errorf("%w: --out: %w", errUsage, err)
		}
	}
	cfg.Ours = []string{self}
	r, err := measure(a, benchmark, cfg)
	if r == nil || len(r.Rows) == 0 {
		return err
	}
	if err = errors.Join(err, r.Print(a.stdout)); out != "" {
		err = errors.Join(err, writeReport(a, r, out, r.Name))
	}
	return err
}
