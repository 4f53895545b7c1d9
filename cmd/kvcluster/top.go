package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/cmd/kvcluster/live"
)

type topCmd struct {
	serverFlags
	Period time.Duration `help:"Refresh interval." default:"1s"`
	Count  int           `help:"Stop after this many refreshes; 0 = until interrupted." default:"0"`
	JSON   bool          `help:"Print one JSON object per refresh." name:"json"`
}

// Help shows the plain form.
func (topCmd) Help() string {
	return `Redraws a table on a terminal, until you press q or Ctrl-C. Otherwise prints one line per refresh.
kvcluster status --help explains the terms.

Examples:
  kvcluster top
  kvcluster top --period 10s --count 6 >> node.log
  kvcluster top --count 1 --json | jq .events_per_second`
}

// Run watches until interrupted.
func (c *topCmd) Run(a *app) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	if c.Period <= 0 || c.Count < 0 {
		return fmt.Errorf("%w: --period must be above 0 and --count not below", errUsage)
	}
	draw := live.Screen(a.stdout, cl, nil)
	if c.JSON {
		to := json.NewEncoder(a.stdout)
		draw = func(prev, now *live.Snapshot) error { return to.Encode(now.Report(prev)) }
	}
	ctx, quit := context.WithCancel(a.ctx)
	defer quit()
	restore := live.OnQuitKey(os.Stdin, a.stdout, quit)
	defer restore()
	return live.Watch(ctx, cl, c.Period, c.Count, draw)
}
