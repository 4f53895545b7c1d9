package main

import (
	"context"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/scalebench"
)

type scaleCmd struct {
	Slowed    string        `help:"The kvcluster binary whose clocks can be slowed, from chaos/internal/slowclock/build." default:"bin/kvcluster-slowed" type:"existingfile" placeholder:"FILE"`
	Only      []string      `help:"Rows to measure: conversation, coding, documents, own, check. Default: all."`
	Nodes     []int         `help:"Cluster sizes. The others are compared with the first." default:"1,8,32"`
	Trace     string        `help:"Trace of conversations (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Seed      uint64        `help:"Selects the sessions, the start of the trace and the order of the workers." default:"1"`
	Repeat    int           `help:"Interleaved windows of each size." default:"5" short:"n"`
	Slow      int           `help:"How many times slower the nodes' clocks run." default:"32"`
	StartSlow int           `help:"The same until a cluster has settled. Raise it if the machine cannot start the nodes in real time." default:"1"`
	Queries   float64       `help:"Queries per second of the nodes' time, each with 25 batches and 1,795 block operations." default:"6400"`
	Workers   int           `help:"Workers of each fleet. Default: 1000."`
	Window    time.Duration `help:"Real duration of a window. All windows of a size should add up to whole seconds of the nodes' time." default:"6.4s"`
	Warm      time.Duration `help:"Real duration of the load before a row's first window." default:"32s"`
	Profiles  string        `help:"After each row, write a CPU profile of each node into this directory." type:"path" placeholder:"DIR"`
	Quick     bool          `help:"Small inputs, to check that it runs."`
	Out       string        `help:"Write scale.json and the chart scale.svg into this directory." type:"path" placeholder:"DIR"`
}

// Help explains the rows.
func (scaleCmd) Help() string {
	return `Plays one load to clusters of several sizes, whose clocks are slowed so that each node seems to have
whole cores. It shows CPU, RPCs and memory, but no latency, and no limit of a network.

Rows:
  conversation  the trace, below one system prompt
  coding        growing sessions below that system prompt and one of three lists of tools
  documents     the same, each with one of 2,000 documents of unequal popularity
  own           sessions with their own first blocks
  check         one and three slowed nodes beside real ones (--binary), at 400 queries per second

Examples:
  kvbench scale --only coding --nodes 1,8
  kvbench scale --only own --nodes 32 --repeat 1 --profiles bench-out`
}

// Run measures and prints.
func (c *scaleCmd) Run(a *app) error {
	benchmark := func(ctx context.Context, common compare.Config) (*report.Report, error) {
		return scalebench.Measure(ctx, scalebench.Config{
			Config: common, Slowed: c.Slowed, Slow: c.Slow, StartSlow: c.StartSlow,
			Nodes: c.Nodes, Seed: c.Seed, Warm: c.Warm, Profiles: c.Profiles,
		})
	}
	load := compare.FleetLoad{Workers: c.Workers, Queries: c.Queries, Window: c.Window}
	return runComparison(a, benchmark, compare.Config{Trace: c.Trace, Only: c.Only, Repeat: c.Repeat, Quick: c.Quick, FleetLoad: load}, c.Out)
}
