package fleetbench

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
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
	Program  string // the kvcluster binary to measure; it also plays the engines
	Baseline string // another one to interleave with; "" = none
	Workers  []int  // fleet sizes, ascending
	Repeat   int
	// Phases selects from PhaseNames, or is "all". They run in a fixed order. nil = defaultPhases.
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

	Progress func(string) // gets what is being measured; nil = none
	Finished func(string) // gets the figures of each phase at its end; nil = none
}

// The kinds of prompt.
const (
	SharedPrompts = "shared" // all lie below one system prompt
	OwnPrompts    = "own"    // each has its own first block
)

// Validate reports the first unusable value.
func (c *Config) Validate() error {
	switch {
	case len(c.Workers) == 0 || c.Workers[0] < 1 || !slices.IsSorted(c.Workers):
		return fmt.Errorf("workers %v: expected positive fleet sizes in ascending order", c.Workers)
	case slices.Max(c.Workers) > maxWorkers:
		return fmt.Errorf("workers %v: expected at most %d", c.Workers, maxWorkers)
	case c.Repeat < 1:
		return fmt.Errorf("%d repetitions: expected at least 1", c.Repeat)
	case c.Arrivals < 0:
		return fmt.Errorf("%d arrivals: expected 0 or more", c.Arrivals)
	case c.Quiet < 0 || c.Idle <= 0:
		return fmt.Errorf("quiet time %v and idle time %v: expected positive durations", c.Quiet, c.Idle)
	case c.Window <= 0 || c.Timeout <= 0:
		return fmt.Errorf("window %v and timeout %v: expected positive durations", c.Window, c.Timeout)
	case !(c.EventRate > 0 && c.QueryRate > 0):
		return fmt.Errorf("event rate %v and query rate %v: expected positive rates", c.EventRate, c.QueryRate)
	case c.cacheBlocks() < smallCache || c.cacheBlocks() > largestCache:
		return fmt.Errorf("%d cache blocks: expected %d to %d", c.CacheBlocks, smallCache, largestCache)
	}
	return cmp.Or(
		checkNames("phase", c.Phases, append(PhaseNames(), allPhases)),
		checkNames("kind of prompt", c.Prompts, []string{SharedPrompts, OwnPrompts}),
	)
}

func checkNames(what string, names, known []string) error {
	for _, name := range names {
		if !slices.Contains(known, name) {
			return fmt.Errorf("unknown %s %q: expected one of %s", what, name, strings.Join(known, ", "))
		}
	}
	return nil
}

func (c *Config) cacheBlocks() int { return cmp.Or(c.CacheBlocks, smallCache) }

func (c *Config) prompts() []string {
	if len(c.Prompts) == 0 {
		return []string{SharedPrompts}
	}
	return c.Prompts
}

func (c *Config) selects(phase string) bool {
	if len(c.Phases) == 0 {
		return slices.Contains(defaultPhases, phase)
	}
	return slices.Contains(c.Phases, phase) || slices.Contains(c.Phases, allPhases)
}
