package main

import (
	"cmp"
	"fmt"
	"os"

	"github.com/kvcluster/kvcluster/chaos/bench/routebench"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
)

type benchRoutingCmd struct {
	Trace    string `help:"Trace of requests (Mooncake JSON lines); without it one is generated." type:"existingfile" short:"t"`
	Requests int    `help:"Replay only this many requests; 0 = the whole trace, or 4000 generated ones." default:"0"`
	Engines  int    `help:"Number of mock engines." default:"16"`
	Capacity int    `help:"Cache size of one engine, in blocks of 16 tokens." default:"65536"`
}

// Help states the targets.
func (benchRoutingCmd) Help() string {
	return `Replays the trace with round robin, through the proxy and a node, and with the proxy's picker
reading the engines' true caches. Fails if the proxy reuses less than 95% of what the last
policy does, or if its busiest engine has more than 1.25 times the mean load.

Examples:
  kvcluster bench routing
  kvcluster bench routing --trace conversation_trace.jsonl`
}

// Run prints the comparison and checks the targets.
func (c *benchRoutingCmd) Run(a *app) (err error) {
	if c.Engines < 1 || c.Engines > 256 || c.Capacity < 1 || c.Requests < 0 {
		return fmt.Errorf("%w: --engines must be 1 to 256, --capacity at least 1 and --requests at least 0", errUsage)
	}
	cfg := routebench.Config{Engines: c.Engines, Capacity: c.Capacity, Log: a.log}
	if cfg.Kvcluster, err = os.Executable(); err != nil {
		return fmt.Errorf("find my own program: %w", err)
	}
	if c.Trace != "" {
		cfg.Trace, err = trace.ReadFile(c.Trace)
	} else {
		cfg.Trace, err = trace.Generate(trace.DefaultGenerate(cmp.Or(c.Requests, 4000)))
	}
	if err != nil {
		return err
	}
	if c.Requests > 0 {
		cfg.Trace = cfg.Trace.Head(c.Requests)
	}
	if len(cfg.Trace.Requests) == 0 {
		return fmt.Errorf("%w: trace %s has no requests", errUsage, c.Trace)
	}
	report, err := routebench.Run(a.ctx, cfg)
	if err != nil {
		return err
	}
	if err := report.Print(a.stdout); err != nil {
		return err
	}
	return report.Check()
}
