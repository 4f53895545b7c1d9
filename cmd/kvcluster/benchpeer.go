package main

import (
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/peerbench"
)

type benchPeerCmd struct {
	Python   string   `help:"Python interpreter that has the ai-dynamo package." placeholder:"FILE"`
	Chain    string   `help:"Program that runs smg's chain index, built from chaos/oplist/chain." placeholder:"FILE"`
	Trace    string   `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Only     []string `help:"Rows to measure: realtime, served16, served1, block16, page1, decode, hashes, lag, chain, chain-small. Default: all whose peer is given."`
	Baseline string   `help:"Another kvcluster binary, for further arms in the served rows." type:"existingfile" placeholder:"FILE"`
	Arms     []string `help:"Arms of the served rows: ${enum}. Default: all." enum:"kvcluster,kvcluster3,baseline,baseline3,floor,dynamo"`
	Repeat   int      `help:"Repetitions, with fresh processes." default:"5" short:"n"`
	Quick    bool     `help:"Small inputs, to check that it runs."`
	Out      string   `help:"Write peer.json and the chart peer.svg into this directory." type:"path" placeholder:"DIR"`
	fleetLoadFlags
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
	config := compare.Config{
		Python: c.Python, Chain: c.Chain, Trace: c.Trace, Only: c.Only, Arms: c.Arms, Repeat: c.Repeat, Quick: c.Quick, FleetLoad: compare.FleetLoad(c.fleetLoadFlags),
	}
	if c.Baseline != "" {
		config.Baseline = []string{c.Baseline}
	}
	return runComparison(a, peerbench.Measure, config, c.Out)
}

type benchFloorCmd struct {
	Listen    string   `arg:"" help:"Address for queries."`
	Endpoints []string `arg:"" help:"The workers' event endpoints."`
}

// Run serves until interrupted.
func (c *benchFloorCmd) Run(a *app) error { return peerbench.ServeFloor(a.ctx, c.Listen, c.Endpoints) }
