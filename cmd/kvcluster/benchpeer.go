package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
)

type benchPeerCmd struct {
	Python string   `help:"Python interpreter that has the ai-dynamo package." placeholder:"FILE"`
	Chain  string   `help:"Program that runs smg's chain index, built from chaos/oplist/chain." placeholder:"FILE"`
	Trace  string   `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Only   []string `help:"Rows to measure: block16, page1, decode, hashes, lag, chain, chain-small. Default: all whose peer is given."`
	Repeat int      `help:"Repetitions, with fresh processes." default:"5" short:"n"`
	Quick  bool     `help:"Small inputs, to check that it runs."`
	Out    string   `help:"Write peer.json and the chart peer.svg into this directory." type:"path" placeholder:"DIR"`
}

// Help explains how to run it.
func (benchPeerCmd) Help() string {
	return `Gives kvcluster and Dynamo's standalone indexer the same bytes in interleaved runs, and
checks the answers of both. Dynamo listens on all addresses, so this runs only where loopback is
the only interface. "make bench-peer" installs Dynamo and creates such a network namespace.

The chain rows run op lists on the index alone, beside smg's chain index ("make bench-chain").

Examples:
  kvcluster bench peer --python bin/.dynamo/bin/python --only lag --repeat 3`
}

// Run measures and prints.
func (c *benchPeerCmd) Run(a *app) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	if c.Repeat < 1 {
		return fmt.Errorf("%w: --repeat %d, want at least 1", errUsage, c.Repeat)
	}
	if c.Out != "" {
		if err := os.MkdirAll(c.Out, 0o755); err != nil {
			return fmt.Errorf("%w: --out: %w", errUsage, err)
		}
	}
	progress, stop := benchProgress(a.stderr)
	r, err := bench.MeasurePeer(a.ctx, bench.PeerConfig{
		Ours: []string{self}, Python: c.Python, Chain: c.Chain, Trace: c.Trace, Only: c.Only, Repeat: c.Repeat, Quick: c.Quick, Progress: progress,
	})
	stop()
	if errors.Is(err, bench.ErrJob) {
		return fmt.Errorf("%w: %w", errUsage, err)
	}
	if err == nil {
		err = r.Print(a.stdout)
	}
	if err == nil && c.Out != "" {
		err = writeReport(a, r, c.Out, "peer")
	}
	return err
}
