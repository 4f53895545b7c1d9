// Command overflow (make overflow) checks nodes under a paced fleet whose caches are full and of real size. It uses only
// the nodes' flags and HTTP API, so it can run any release since 0.6.
//
// A node reads its budget from a memory.max file in a mount namespace of its own. Nothing enforces that limit, and
// the checks compare it with the node's peak RSS. What fits is measured first, by filling a node until it drops blocks.
//
// All workers share a system prompt and hold conversations of seven turns. The rows are:
//
//	over           the fleet is 1.3 times what fits: 65 % of its blocks score, and 95 % of new conversations are exact
//	over4          the fleet is 4 times what fits
//	host           eight ranks dump three million host blocks each: all are exact, and another stream waits at most 0.25 s
//	raise          as over, and then the budget grows by half: all is exact within two minutes
//	density        130 M blocks from events take at most 42 B of RSS each
//	density-dumps  the same from dumps
//	window         20 M blocks with a sliding-window group and one checkpoint per turn take at most 80 B of RSS each
//	window-all     at most 110 B if that group retains every block
//	mamba          as window, with a Mamba group
//	queries        64 clients send a million tokens to a node that is three quarters full, for a fifth of the duration in each
//	               query format, and then read dumps: no block is dropped, and 99 % of small queries succeed
//	queries-full   the same at a node that is nearly full
//	queries3       the same at one of three nodes, which are a third full
//	resume         as over, and 20 applications resume after their system prompts were dropped: from 30 s on, 95 % of their
//	               conversations are exact, and status estimates the memory that is needed
//	repair         one of three nodes dies, and the others cannot hold its share: status warns, all is exact within 10 s, and no block is dropped
//	join           as over, and then three nodes join: dropping ends within 30 s, and all is exact within two minutes
//	restart        three nodes with 65 M blocks restart one by one: no old prompt scores low, marked or not
//	sized          four nodes have the budget of the sizing formula: it predicts their RSS within 20 %, and a kill drops no block
//	sized-host     the same with three nodes, and host tiers of four times the device's size
//
// Nodes have default settings, except --query-deadline=2s outside the row restart.
// In every row, no score is too high, no worker is cleared, no node is quarantined, and peak RSS stays within any budget.
// The rows host, raise, join and density-dumps exist only in Dynamo's format, and the hybrid models and queries only in vLLM's.
// The rows host and restart measure delays, so they need an idle core. The others wait for a slow node.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
)

// config selects and sizes the runs. Sizes of 0 select the row's default.
type config struct {
	Binary, Dir   string
	NodeFlags     []string
	Rows, Formats []string // no rows = all
	MaxWorkers    int      // a larger fleet has larger caches
	PageSize      int
	Tokens        int // of a conversation, on average
	Budget        int // bytes
	IndexLimit    int // bytes of --memory-limit, which replaces the default budget
	Fits          int // blocks; 0 = measure it
	Blocks        int // of the whole fleet, in the rows with a fixed size
	Duration      time.Duration
	Turnover      float64       // the blocks stored in Duration, as a share of what fits
	FromEvents    bool          // fills Dynamo's caches with events instead of dumps, where the row has a choice
	Timeout       time.Duration // of each wait for the nodes
	Seed          uint64
}

// defaults is the full size.
var defaults = config{Formats: []string{"vllm", "dynamo"}, MaxWorkers: 300, PageSize: 16, Tokens: 100_000, Duration: 5 * time.Minute, Turnover: 0.5, Timeout: 10 * time.Minute, Seed: 1}

func (c config) validate() error {
	return errors.Join(
		bench.Among("row", bench.Map(rows, func(r row) string { return r.name }), c.Rows...),
		bench.Among("format", defaults.Formats, c.Formats...),
		bench.Among("page size", strings.Fields("1 2 4 8 16 32 64"), fmt.Sprint(c.PageSize)),
		bench.Within("-tokens", 2000, 140_000, c.Tokens),
		bench.Within("-duration", 2*driver.StaleBound+time.Millisecond, 1000*time.Hour, c.Duration),
		bench.Within("-turnover", 1e-6, 100, c.Turnover),
		bench.Within("-max-workers", minWorkers, math.MaxInt32, c.MaxWorkers),
		bench.Within("-timeout", time.Millisecond, 1000*time.Hour, c.Timeout),
	)
}

// Check runs the rows one after another, and prints their progress and findings. It fails if a finding does.
func Check(ctx context.Context, c config, out io.Writer) error {
	if err := c.validate(); err != nil {
		return err
	}
	var summary, failed []string
	for _, format := range c.Formats {
		fit := &capacity{blocks: c.Fits}
		for _, row := range rows {
			if !bench.Selects(c.Rows, row.name) || cmp.Or(row.format, format) != format {
				continue
			}
			t := &trial{config: c, out: out, name: fmt.Sprintf("%s-%s-%d", row.name, format, c.PageSize), dynamo: format == "dynamo", fit: fit}
			t.Dir, t.Blocks = filepath.Join(c.Dir, t.name), cmp.Or(c.Blocks, row.blocks)
			if c.IndexLimit == 0 {
				t.Budget = cmp.Or(c.Budget, row.budget)
			}
			if err := t.run(ctx, row.run); err != nil {
				t.find("run", false, "%v", err)
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
			summary = append(summary, t.name+"\n"+t.findings.Lines())
			if checks := t.findings.Failures(); checks != "" {
				failed = append(failed, fmt.Sprintf("%s (%s)", t.name, checks))
			}
		}
	}
	if len(summary) == 0 {
		return fmt.Errorf("the rows %q do not exist in the formats %q: omit -formats", c.Rows, c.Formats)
	}
	fmt.Fprintf(out, "\n%s", strings.Join(summary, ""))
	if len(failed) > 0 {
		return fmt.Errorf("failed: %s; the logs are in %s", strings.Join(failed, ", "), c.Dir)
	}
	return nil
}
