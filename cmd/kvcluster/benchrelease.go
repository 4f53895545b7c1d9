package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/releasebench"
)

type benchReleaseCmd struct {
	Baseline string   `help:"The kvcluster binary to compare with." required:"" type:"existingfile" placeholder:"FILE"`
	Trace    string   `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Only     []string `help:"Rows to measure: ingest2000, query2000, block16, page1, query1, query8, lone3. Default: all."`
	Repeat   int      `help:"Interleaved runs of each binary." default:"5" short:"n"`
	Quick    bool     `help:"Small inputs, to check that it runs."`
	JSON     bool     `help:"Print all runs as JSON." name:"json"`
}

// Help explains the rows.
func (benchReleaseCmd) Help() string {
	return `Gives this binary and another the same work in interleaved runs, and checks every answer.
block16 and page1 use fresh processes; other rows share one loaded cluster per binary. Queries are
whole prompts with top_k 8 over 256 connections.

Examples:
  kvcluster bench release --baseline ./kvcluster-old --trace conversation_trace.jsonl`
}

// Run measures and prints.
func (c *benchReleaseCmd) Run(a *app) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	if c.Repeat < 1 {
		return fmt.Errorf("%w: --repeat %d, want at least 1", errUsage, c.Repeat)
	}
	progress, stop := benchProgress(a.stderr)
	r, err := releasebench.Measure(a.ctx, releasebench.Config{
		Ours: []string{self}, Baseline: []string{c.Baseline}, Trace: c.Trace, Only: c.Only, Repeat: c.Repeat, Quick: c.Quick, Progress: progress,
	})
	stop()
	switch {
	case errors.Is(err, bench.ErrJob):
		return fmt.Errorf("%w: %w", errUsage, err)
	case r == nil:
		return err
	case c.JSON:
		return errors.Join(err, writeJSON(a.stdout, r))
	}
	return errors.Join(err, r.Print(a.stdout))
}
