package main

import (
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/streamsbench"
)

type queueCmd struct {
	Baseline string        `help:"A kvcluster binary without a queue, to compare the throughput with." type:"existingfile" placeholder:"FILE"`
	VLLM     string        `help:"Run real vLLM servers from this environment of chaos/engines/install.sh, in place of mock engines." name:"vllm" type:"existingdir" placeholder:"DIR"`
	Only     string        `help:"Run only the rows whose name matches, as in 'batch, 3 times, flex, replicas 1' or 'batch|kill'." placeholder:"REGEXP"`
	Replicas []int         `help:"Numbers of proxies." default:"1,3"`
	Window   time.Duration `help:"Duration of a batch." default:"1m"`
	Parallel int           `help:"Rows at a time, each with its own engines." default:"1"`
	Seed     uint64        `help:"Seed of the requests' arrivals and lengths." default:"1"`
}

// Help describes the rows.
func (queueCmd) Help() string {
	return `Overloads two engines of eight slots, whose passes take 0.25 s, through new proxies. It is
"kvcluster bench goodput --situations batch,tenants,kill" with real processes, and has the same targets.

Examples:
  kvbench queue --parallel 6 --baseline ./kvcluster-old
  kvbench queue --vllm bin/.engines --only 'batch|kill'`
}

// Run prints the figures.
func (c *queueCmd) Run(a *app) error {
	if len(c.Replicas) == 0 || slices.Min(c.Replicas) < 1 || c.Parallel < 1 || c.Window <= 0 {
		return fmt.Errorf("%w: --replicas, --parallel and --window must be above 0", bench.ErrJob)
	}
	only, err := regexp.Compile(c.Only)
	if err != nil {
		return fmt.Errorf("%w: --only: %w", bench.ErrJob, err)
	}
	q := streamsbench.Queue{
		Kvcluster: a.binary, Baseline: c.Baseline, Only: only, Replicas: c.Replicas, Window: c.Window, Parallel: c.Parallel, Seed: c.Seed,
		Log: slog.New(slog.NewTextHandler(a.stderr, nil)),
	}
	if c.VLLM != "" {
		q.VLLM = []string{"chaos/engines/run.sh", c.VLLM, "chat"}
	}
	return q.Run(a.ctx, a.stdout)
}
