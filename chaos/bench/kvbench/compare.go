package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/peerbench"
	"github.com/kvcluster/kvcluster/chaos/bench/realtimebench"
	"github.com/kvcluster/kvcluster/chaos/bench/releasebench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/streamsbench"
)

// fleetLoadFlags size the rows that play a fleet in real time.
type fleetLoadFlags struct {
	Workers int           `help:"Workers of the real-time fleet. Default: 2000, or as many as Dynamo has descriptors for."`
	Rate    float64       `help:"Requests per second of each worker; a request is 25 batches. Default: 0.25."`
	Queries float64       `help:"Queries per second. Default: one per request, or 20 beside Dynamo."`
	Window  time.Duration `help:"Duration of an ingest measurement; the others scale with it. Default: 5s."`
}

type realtimeCmd struct {
	Baseline string   `help:"Another kvcluster binary to compare with in interleaved runs." type:"existingfile" placeholder:"FILE"`
	Only     []string `help:"Rows to measure: one, three, eight, page1, idle, proxy, picker, reference16, reference1, reference16-router, reference1-router. Default: the first seven."`
	Repeat   int      `help:"Runs of each binary." default:"5" short:"n"`
	fleetLoadFlags
	OwnFirstBlocks bool   `help:"Begin every prompt with its own block, instead of one system prompt. For the rows one and eight."`
	Quick          bool   `help:"Small inputs, to check that it runs."`
	Out            string `help:"Write realtime.json and the chart realtime.svg into this directory." type:"path" placeholder:"DIR"`
}

// Help explains the rows.
func (realtimeCmd) Help() string {
	return `Plays a fleet in an open loop. Every worker has its own sockets and publishes small batches
with evictions. Sampled scores and all routing decisions are checked.

Rows:
  one, eight     cores, memory, publish-to-visible lag and query latency of one and eight nodes
  three          the same for three nodes, which the default load keeps about a quarter busy
  page1          the same for one node at page size 1, with a sixteenth of the workers
  idle           CPU of a proxy without requests
  proxy, picker  CPU per request of the router and its node, with 16 workers and with all
  reference16    cores of "kvcluster dynamo" for NVIDIA's reference load: 3.49 M block operations and
                 1,944 queries per second, or the largest part of it that this machine keeps up with
  reference1     the same at page size 1: 22 M operations and 780 queries. Both ignore --rate and --queries.
                 With the suffix -router, both play vLLM's events and the routers' queries to one node.

Examples:
  kvbench realtime --only one --repeat 1
  kvbench realtime --only eight --own-first-blocks
  kvbench realtime --baseline ./kvcluster-old --out bench-out`
}

// Run measures and prints.
func (c *realtimeCmd) Run(a *app) error {
	cfg := compare.Config{Only: c.Only, Repeat: c.Repeat, Quick: c.Quick, FleetLoad: compare.FleetLoad(c.fleetLoadFlags)}
	cfg.OwnFirstBlocks = c.OwnFirstBlocks
	if c.Baseline != "" {
		cfg.Baseline = []string{c.Baseline}
	}
	return runComparison(a, realtimebench.Measure, cfg, c.Out)
}

// runComparison measures --binary, and prints the rows that succeeded.
func runComparison(a *app, benchmark func(context.Context, compare.Config) (*report.Report, error), cfg compare.Config, out string) error {
	if out != "" {
		if err := os.MkdirAll(out, 0o755); err != nil {
			return fmt.Errorf("%w: --out: %w", bench.ErrJob, err)
		}
	}
	cfg.Ours = []string{a.binary}
	cfg.Harness = a.harness
	r, err := measure(a, benchmark, cfg)
	if r == nil || len(r.Rows) == 0 {
		return err
	}
	if err = errors.Join(err, r.Print(a.stdout)); out != "" {
		err = errors.Join(err, writeReport(a, r, out, r.Name))
	}
	return err
}

type peerCmd struct {
	Python   string   `help:"Python interpreter that has the ai-dynamo package." placeholder:"FILE"`
	Chain    string   `help:"Program that runs smg's chain index, built from chaos/oplist/chain." placeholder:"FILE"`
	Trace    string   `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Sessions string   `help:"Coding sessions for the row chain-coding; without it they are generated." type:"existingfile"`
	Only     []string `help:"Rows to measure: realtime, served16, served1, block16, page1, decode, hashes, lag, chain, chain-small, chain-coding. Default: all whose peer is given."`
	Baseline string   `help:"Another kvcluster binary, for further arms in the served rows." type:"existingfile" placeholder:"FILE"`
	Arms     []string `help:"Arms of the served rows: ${enum}. Default: all." enum:"kvcluster,kvcluster3,baseline,baseline3,floor,dynamo"`
	Repeat   int      `help:"Repetitions, with fresh processes." default:"5" short:"n"`
	Quick    bool     `help:"Small inputs, to check that it runs."`
	Out      string   `help:"Write peer.json and the chart peer.svg into this directory." type:"path" placeholder:"DIR"`
	fleetLoadFlags
}

// Help explains how to run it.
func (peerCmd) Help() string {
	return `Gives kvcluster and Dynamo's standalone indexer the same bytes in interleaved runs, and
checks the answers of both. Dynamo listens on all addresses, so this runs only where loopback is
the only interface. "make bench NAME=peer" installs Dynamo and creates such a network namespace.

The chain rows run op lists on the index alone, beside smg's chain index ("make bench NAME=chain").

Examples:
  kvbench peer --python bin/.dynamo/bin/python --only lag --repeat 3`
}

// Run measures and prints.
func (c *peerCmd) Run(a *app) error {
	config := compare.Config{
		Python: c.Python, Chain: c.Chain, Trace: c.Trace, Sessions: c.Sessions,
		Only: c.Only, Arms: c.Arms, Repeat: c.Repeat, Quick: c.Quick, FleetLoad: compare.FleetLoad(c.fleetLoadFlags),
	}
	if c.Baseline != "" {
		config.Baseline = []string{c.Baseline}
	}
	return runComparison(a, peerbench.Measure, config, c.Out)
}

type floorCmd struct {
	Listen    string   `arg:"" help:"Address for queries."`
	Endpoints []string `arg:"" help:"The workers' event endpoints."`
}

// Run serves until interrupted.
func (c *floorCmd) Run(a *app) error { return peerbench.ServeFloor(a.ctx, c.Listen, c.Endpoints) }

type releaseCmd struct {
	Baseline string   `help:"The kvcluster binary to compare with. Only the rows models and queries run without one." type:"existingfile" placeholder:"FILE"`
	Trace    string   `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Only     []string `help:"Rows to measure: ingest2000, ingest-full, ingest-window-all, query2000, block16, page1, query1, query8, lone3, models, queries. Default: all but the last two."`
	Repeat   int      `help:"Interleaved runs of each binary." default:"5" short:"n"`
	Quick    bool     `help:"Small inputs, to check that it runs."`
	JSON     bool     `help:"Print all runs as JSON." name:"json"`
	modelFlags
}

// modelFlags select the lines of the rows models and queries.
type modelFlags struct {
	Kinds    []string      `help:"Kinds of model: full, window, mamba, window-all, tiers, window-host, chunks, images, lookahead, adapter. Default: all."`
	Dialects []string      `help:"What to measure: events, top, json, prefixes, compact, compact-prefixes, hashes, sequence, mooncake-draft, mooncake, mooncake-msgpack. Default: all for full, tiers and window-host; otherwise events, top and compact."`
	Nodes    []int         `help:"Cluster sizes. Default: 1,3 for models, and 3 for queries."`
	Workers  []int         `help:"Fleet sizes. Default: 200,2000 for models, and 120,2000,6000 for queries."`
	Capacity int           `help:"Device blocks of a worker in models and queries. Default: 512."`
	Window   time.Duration `help:"Least CPU time of one run of queries. Default: 100ms for models, and 500ms for queries."`
}

// Help explains the rows.
func (releaseCmd) Help() string {
	return `Gives --binary and --baseline the same work in interleaved runs, and checks every answer.
block16 and page1 use fresh processes; other rows share one loaded cluster per binary. Queries are
whole prompts with top_k 8 over 256 connections.

The row models is two tables: the CPU of a query and of a block operation for each kind of model
and each dialect, on nodes with default settings, and its ratio to that of a plain model.
With --baseline, every line also has that binary.

The row queries is the CPU of a query by fleet size, for prompts of 256 and 14,000 tokens, and its
ratio to the smallest fleet and to --baseline (up to 4,000 workers). Its default kinds are full,
window, replaced and own-blocks, and its default dialects router and json.

Kinds:
  full                     a plain model
  window, window-all       a window of 128 tokens; a window that retains every block
  mamba                    Mamba layers
  tiers, window-host       host and disk tiers; a window with a host tier
  chunks                   offloading in chunks of four blocks
  images                   an image every 4,096 tokens
  lookahead, adapter       a look-ahead of three tokens; a LoRA adapter
  doubts, doubts-half      a plain model with every worker in doubt; with every second one
  replaced, own-blocks     row queries only: half of the workers were replaced; no shared first block

Dialects:
  router                   row queries only: the client of the proxy and the picker, 8 queries at a time
  top, json, prefixes      Dynamo's JSON with top_k 8, for all workers, and with prefixes
  compact                  a packed request and compact scores
  compact-prefixes         the same with prefixes, as the proxy and the picker ask
  hashes, sequence         local and sequence hashes, with top_k 8
  mooncake*                Mooncake's three dialects
  events                   requests of 100 workers without pauses, per full-attention block operation

Examples:
  kvbench release --baseline ./kvcluster-old --trace conversation_trace.jsonl
  kvbench release --only models --kinds window,mamba --dialects compact --nodes 1`
}

// Run measures and prints.
func (c *releaseCmd) Run(a *app) error {
	cfg := compare.Config{Ours: []string{a.binary}, Trace: c.Trace, Only: c.Only, Repeat: c.Repeat, Quick: c.Quick}
	if c.Baseline != "" {
		cfg.Baseline = []string{c.Baseline}
	}
	r, err := measure(a, releasebench.Measure, releasebench.Config{Config: cfg, Models: releasebench.Models(c.modelFlags)})
	if r == nil || errors.Is(err, bench.ErrJob) {
		return err
	}
	return errors.Join(err, printResult(a, r, c.JSON))
}

type streamsCmd struct {
	Routers     []streamsbench.Policy `help:"Routers to compare: ${enum}." enum:"proxy,envoy,smg" default:"proxy,envoy,smg"`
	Only        string                `help:"Run only the requests whose name contains this text, as in 'new tokens, 2 events'." placeholder:"TEXT"`
	Repeat      int                   `help:"Runs of each case; the table shows their median and range." default:"3"`
	Flags       map[string]string     `help:"Additional flags for a router, as in smg='--cache-threshold 0.1'." placeholder:"ROUTER=FLAGS"`
	Rivals      string                `help:"Directory with smg." default:"bin/.routers/bin" placeholder:"DIR"`
	Envoy       string                `help:"Envoy's executable." default:"bin/.envoy/bin/envoy" placeholder:"FILE"`
	EnvoyConfig string                `help:"Envoy's configuration." default:"deploy/envoy.yaml" placeholder:"FILE"`
}

// Help describes the traffic.
func (streamsCmd) Help() string {
	return `Sends streamed chats through each router to four mock engines, in real time: long responses, short
ones, and follow-ups of 100,000 tokens. smg runs only where loopback is the only interface;
"make bench NAME=streams" installs it and creates such a network namespace.

Examples:
  kvbench streams --routers proxy --repeat 1`
}

// Run prints the comparison.
func (c *streamsCmd) Run(a *app) error {
	if len(c.Routers) == 0 || c.Repeat < 1 || c.Repeat > 100 {
		return fmt.Errorf("%w: --routers needs a value, and --repeat must be 1 to 100", bench.ErrJob)
	}
	programs, err := c.programs(a.binary)
	if err != nil {
		return fmt.Errorf("%w: %w", bench.ErrJob, err)
	}
	traffic := slices.DeleteFunc(slices.Clone(streamsbench.StreamTraffic), func(t streamsbench.Traffic) bool { return !strings.Contains(t.Name, c.Only) })
	if len(traffic) == 0 {
		return fmt.Errorf("%w: --only %q selects no request; use a part of a name in the table", bench.ErrJob, c.Only)
	}
	return streamsbench.Streams{Programs: programs, Traffic: traffic, Policies: c.Routers, Repeats: c.Repeat, Log: slog.New(slog.NewTextHandler(a.stderr, nil))}.Run(a.ctx, a.stdout)
}

func (c *streamsCmd) programs(kvcluster string) (streamsbench.Programs, error) {
	p := streamsbench.Programs{Kvcluster: kvcluster, Rivals: c.Rivals, Envoy: c.Envoy, EnvoyConfig: c.EnvoyConfig, Flags: map[streamsbench.Policy][]string{}}
	for name, flags := range c.Flags {
		if !slices.Contains(c.Routers, streamsbench.Policy(name)) {
			return p, fmt.Errorf("--flags names %q, which is not in --routers", name)
		}
		p.Flags[streamsbench.Policy(name)] = strings.Fields(flags)
	}
	return p, nil
}
