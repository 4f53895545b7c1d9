package main

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/releasebench"
)

type benchReleaseCmd struct {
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
func (benchReleaseCmd) Help() string {
	return `Gives this binary and another the same work in interleaved runs, and checks every answer.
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
  kvcluster bench release --baseline ./kvcluster-old --trace conversation_trace.jsonl
  kvcluster bench release --only models --kinds window,mamba --dialects compact --nodes 1`
}

// Run measures and prints.
func (c *benchReleaseCmd) Run(a *app) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	cfg := compare.Config{Ours: []string{self}, Trace: c.Trace, Only: c.Only, Repeat: c.Repeat, Quick: c.Quick}
	if c.Baseline != "" {
		cfg.Baseline = []string{c.Baseline}
	}
	r, err := measure(a, releasebench.Measure, releasebench.Config{Config: cfg, Models: releasebench.Models(c.modelFlags)})
	if r == nil || errors.Is(err, errUsage) {
		return err
	}
	return errors.Join(err, printResult(a, r, c.JSON))
}
