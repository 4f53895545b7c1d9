package fleetbench

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
)

const (
	// The bounds of Config.CacheBlocks. The smallest cache holds two prompts and an answer.
	smallCache, largestCache = 64, 1 << 16
	maxWorkers               = 50_000
	allPhases                = "all"
)

var defaultPhases = []string{"idle", "metrics", "dump", "unregister", "kill"}

// Config describes the benchmark of fleet management on three nodes.
type Config struct {
	Program  string // the kvcluster binary to measure
	Harness  string // the program kvbench, which plays the engines
	Baseline string // another one to interleave with; "" = none
	Workers  []int  // fleet sizes, ascending
	Repeat   int
	// Phases selects from separatePhases and phases, or is "all". They run in a fixed order. nil = defaultPhases.
	Phases []string
	// Arrivals, if not 0, replaces the usual phases: that many workers arrive through kvcluster dynamo.
	Arrivals int
	// CacheBlocks is a worker's blocks beside the system prompt; 0 = smallCache.
	CacheBlocks int
	// Prompts lists the kinds of prompt, each of which gets its own runs. nil = SharedPrompts.
	Prompts []string
	// EventRate is the batches of one worker, and QueryRate the queries of the cluster, per second.
	EventRate, QueryRate float64
	// Quiet is the pause between the last event and the idle measurement, which lasts Idle.
	Quiet, Idle time.Duration
	// Window is how long a cluster must not change to be at rest, and the time for each side of a comparison.
	Window time.Duration
	// Timeout limits each wait for the cluster.
	Timeout time.Duration
	// Keep is a directory for the logs and CPU profiles of the nodes; "" = none.
	Keep string

	Finished func(string) // gets the figures of each phase at its end; nil = none
}

// The kinds of prompt.
const (
	SharedPrompts = "shared" // all lie below one system prompt
	OwnPrompts    = "own"    // each has its own first block
)

// Validate reports the unusable values.
func (c *Config) Validate() error {
	switch {
	case len(c.Workers) == 0 || !slices.IsSorted(c.Workers):
		return fmt.Errorf("%w: workers %v: expected fleet sizes in ascending order", bench.ErrJob, c.Workers)
	case c.Quiet < 0 || min(c.Idle, c.Window, c.Timeout) <= 0:
		return fmt.Errorf("%w: quiet time %v, idle time %v, window %v and timeout %v: expected positive durations", bench.ErrJob, c.Quiet, c.Idle, c.Window, c.Timeout)
	case c.selects("usage") && c.Workers[0] < minUsageWorkers:
		return fmt.Errorf("%w: workers %v: the phase usage needs at least %d", bench.ErrJob, c.Workers, minUsageWorkers)
	case !(c.EventRate > 0 && c.QueryRate > 0):
		return fmt.Errorf("%w: event rate %v and query rate %v: expected positive rates", bench.ErrJob, c.EventRate, c.QueryRate)
	}
	return errors.Join(
		bench.Within("--workers", 1, maxWorkers, c.Workers...),
		bench.Within("--repeat", 1, math.MaxInt32, c.Repeat),
		bench.Within("--arrivals", 0, math.MaxInt32, c.Arrivals),
		bench.Within("--cache-blocks", smallCache, largestCache, c.cacheBlocks()),
		bench.Among("phase", append(bench.Map(slices.Concat(separatePhases, phases), func(p phase) string { return p.name }), allPhases), c.Phases...),
		bench.Among("kind of prompt", []string{SharedPrompts, OwnPrompts}, c.Prompts...),
	)
}

func (c *Config) cacheBlocks() int { return cmp.Or(c.CacheBlocks, smallCache) }

func (c *Config) selects(phase string) bool {
	if len(c.Phases) == 0 {
		return slices.Contains(defaultPhases, phase)
	}
	return slices.Contains(c.Phases, phase) || slices.Contains(c.Phases, allPhases)
}

// phase is one step of a run.
type phase struct {
	name string
	run  func(*fleetRun)
	// undoes names the phase whose node this one starts again.
	undoes string
}

// separatePhases each have a cluster of their own, which must never have had a worker.
var separatePhases = []phase{
	{name: "memory", run: (*fleetRun).memory},
	{name: "usage", run: (*fleetRun).usage},
}

// phases share one cluster, in this order.
var phases = []phase{
	{name: "register", run: (*fleetRun).register},
	{name: "idle", run: (*fleetRun).idle},
	{name: "metrics", run: (*fleetRun).scrape},
	{name: "dump", run: (*fleetRun).dump},
	{name: "tools", run: (*fleetRun).tools},
	{name: "queries", run: (*fleetRun).queryRates},
	{name: "add", run: (*fleetRun).add},
	{name: "churn", run: (*fleetRun).churn},
	{name: "proxy", run: (*fleetRun).proxy},
	{name: "unregister", run: (*fleetRun).unregister},
	{name: "kill", run: (*fleetRun).kill},
	{name: "return", run: (*fleetRun).restart, undoes: "kill"},
	{name: "join", run: (*fleetRun).join},
	{name: "stop", run: (*fleetRun).stop},
	{name: "restart", run: (*fleetRun).restart, undoes: "stop"},
	{name: "replace", run: (*fleetRun).replace},
}

// plan returns the selected phases of the shared cluster, with those that they need. A node that has ended
// starts again before any other phase.
func (c *Config) plan() (plan []phase) {
	selected := func(p phase) bool { return c.selects(p.name) }
	for i, p := range phases {
		later := phases[i+1:]
		needed := selected(p)
		switch {
		case i == 0 || p.undoes != "" && c.selects(p.undoes):
			needed = needed || slices.ContainsFunc(later, selected)
		case len(later) > 0 && later[0].undoes == p.name:
			needed = needed || selected(later[0])
		}
		if needed {
			plan = append(plan, p)
		}
	}
	return plan
}
