// Package clusterbench measures how CPU, traffic and balance change with the number of nodes. One
// repetition has these steps:
//
//  1. Start the nodes, and wait until all partitions have owners.
//  2. Play the first half of the tape as a warm-up, and wait for a stable shard map.
//  3. Play the second half, and measure until the nodes hold what the engines hold.
//  4. Measure queries for the trace's prompts, and check them against the reference model.
//
// A node has one core, lane and ingest loop, and every cluster gets the same recorded bytes at full speed.
// Snapshots are off, because a short phase would contain a whole one or none. Failure detection is 10 s and the
// query deadline 5 s, and a partial response is retried.
//
// One more run of each size is profiled, to divide the CPU time by component.
package clusterbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/cpuprofile"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/indexer"
)

// Config configures Measure.
type Config struct {
	// Command starts the program of a node: its path, and words before "serve" and "join".
	Command   []string
	Nodes     []int  // sizes to measure; default 1, 2, 4, 8
	Replicas  int    // owners of a partition; default 1
	Repeat    int    // repetitions of each size; default 3
	Trace     string // file of requests; empty = generated
	Blocks    int    // stored blocks to aim at; default 12 million
	Workers   int    // mock engines; default 32
	BlockSize int    // tokens; default 16
	Capacity  int    // blocks in the cache of each engine; default 16,384
	Lanes     int    // of each node; default 1
	// Prompts, if set, replaces the first 512 tokens of all requests with system prompts that have
	// these shares. ChangePrompts replaces those with others after the warm-up.
	Prompts       []int
	ChangePrompts bool
	// NoApart skips the runs with the same number of standalone nodes.
	NoApart bool
	// Rate limits the blocks stored and removed per second, over all engines. With 0, engines publish
	// everything at once and the sockets queue it.
	Rate float64
	// Settle is how long the shard map must be stable before a measurement; default 14 s. The leader
	// takes up to 12 s to react to a hot partition, and replaced owners receive frames for 6 s
	// (send.Config.Linger).
	Settle time.Duration
	// NoParts skips each size's extra, profiled run. ProfileDir, if set, receives that run's profiles,
	// one per node.
	NoParts    bool
	ProfileDir string
}

// SetDefaults replaces zero values with the defaults.
func (c *Config) SetDefaults() {
	if len(c.Nodes) == 0 {
		c.Nodes = []int{1, 2, 4, 8}
	}
	for v, d := range map[*int]int{&c.Replicas: 1, &c.Repeat: 3, &c.Blocks: 12_000_000, &c.Workers: 32, &c.BlockSize: 16, &c.Capacity: 16384, &c.Lanes: 1} {
		if *v == 0 {
			*v = d
		}
	}
	if c.Settle == 0 {
		c.Settle = 14 * time.Second
	}
}

// Validate reports the unusable values.
func (c *Config) Validate() error {
	if c.ChangePrompts && len(c.Prompts) == 0 {
		return fmt.Errorf("%w: --change-prompts needs --prompts", bench.ErrJob)
	}
	return errors.Join(
		bench.Within("--nodes", 1, 64, c.Nodes...), bench.Within("--replicas", 1, 7, c.Replicas), bench.Within("the number of repetitions", 1, math.MaxInt32, c.Repeat),
		bench.Within("--blocks", 1, 1e8, c.Blocks), bench.Within("--workers", 1, 4096, c.Workers), bench.Within("--block-size", 1, 512, c.BlockSize),
		bench.Within("--capacity", 1, math.MaxInt32, c.Capacity), bench.Within("--lanes", 1, math.MaxInt32, c.Lanes),
		bench.Within("a share of --prompts", 1, 100, c.Prompts...), bench.Within("--max-block-rate", 0, math.Inf(1), c.Rate),
	)
}

// Workload returns the configuration of the recorded work.
func (c *Config) Workload() workload.Config {
	return workload.Config{Trace: c.Trace, Blocks: c.Blocks, Workers: c.Workers, BlockSize: c.BlockSize, Capacity: c.Capacity, Prompts: c.Prompts, ChangePrompts: c.ChangePrompts}
}

// Report is the result of Measure.
type Report struct {
	Time      time.Time   `json:"time"`
	Host      report.Host `json:"host"`
	Trace     string      `json:"trace"`
	Generated bool        `json:"generated"`
	Workers   int         `json:"workers"`
	Replicas  int         `json:"replicas"`
	BlockSize int         `json:"block_size"`
	Rate      float64     `json:"blocks_per_second"`
	Repeat    int         `json:"repeat"`
	// The trace's requests, their distinct first IDs, and the requests with the most frequent one.
	// Requests with the same first block share a partition, which is striped if it is hot.
	Requests   int `json:"requests"`
	FirstIDs   int `json:"first_ids"`
	LargestIDs int `json:"requests_of_largest_first_id"`
	// The engines' totals, the number of queries and a digest of their scores. Every repetition plays the
	// same tape, and must end with these held blocks and this digest.
	Batches uint64     `json:"batches"`
	Stored  uint64     `json:"stored_blocks"`
	Removed uint64     `json:"removed_blocks"`
	Held    uint64     `json:"held_blocks"`
	Queries int        `json:"queries"`
	Answers report.Hex `json:"answers"`
	Sizes   []Size     `json:"sizes"`
}

// Size has the figures of one number of nodes; figureRows lists most of them.
type Size struct {
	Nodes   int                      `json:"nodes"`
	Figures map[string]report.Spread `json:"figures"`
	// Ratios are the medians over those of the first size in the report.
	Ratios map[string]float64 `json:"ratios"`
	// Parts has CPU seconds per million blocks by component: the write phase, divided in the
	// proportions of the profile, and the queries. They add up to the median of cpu.total.
	Parts map[string]float64 `json:"parts,omitempty"`
	// Samples of the profiled pass: 10 ms of CPU each.
	Samples int64    `json:"samples,omitempty"`
	Notes   []string `json:"notes,omitempty"`
}

// Measure measures clusters of node processes on loopback. It interleaves the sizes, with fresh
// processes and the same work in every repetition. A lost block, or a response that differs from the
// reference model, is an error.
func Measure(ctx context.Context, c Config) (*Report, error) { return bench.Result(ctx, c.measure) }

func (c *Config) measure(s *bench.Scenario) *Report {
	c.SetDefaults()
	bench.Check(c.Validate())
	work := workload.New(s, c.Workload())
	debug.FreeOSMemory() // the recording's garbage must not be collected beside a measurement
	stats := work.Engines.Stats
	r := &Report{
		Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Trace: c.Trace, Generated: c.Trace == "",
		Workers: c.Workers, Replicas: c.Replicas, BlockSize: c.BlockSize, Rate: c.Rate, Repeat: c.Repeat,
		Requests: len(work.Trace.Requests), Queries: len(work.Queries),
		Batches: stats.Batches, Stored: stats.Stored.Blocks, Removed: stats.Removed.Blocks, Held: stats.Held[indexer.Device],
		Sizes: make([]Size, len(c.Nodes)),
	}
	r.FirstIDs, r.LargestIDs = work.FirstIDs()
	measure := func(name string, run clusterRun) *clusterRun {
		s.Part(fmt.Sprint(run.nodes, name), func(s *bench.Scenario) {
			run.measure(s, c, work)
			if !run.standalone {
				bench.Check(r.agree(run.digest))
			}
		})
		return &run
	}
	series := make([]report.Series, len(c.Nodes))
	for rep, i := range bench.Interleave(c.Repeat, driver.Range(0, len(c.Nodes))) {
		n, name := c.Nodes[i], fmt.Sprintf(" nodes, repetition %d of %d", rep+1, c.Repeat)
		run := measure(name, clusterRun{nodes: n})
		if len(run.retried) > 0 {
			r.Sizes[i].Notes = append(r.Sizes[i].Notes, fmt.Sprintf("repetition %d retried %d partial responses; the first lacked %s", rep+1, len(run.retried), run.retried[0]))
		}
		if f := run.figures; n > 1 && !c.NoApart {
			f["cpu.apart"] = measure(" standalone"+name, clusterRun{nodes: n, standalone: true}).figures["cpu.write"]
			f["cpu.over.apart"] = f["cpu.write"] / f["cpu.apart"]
		}
		series[i].Add(run.figures)
	}
	for i, n := range c.Nodes {
		if one := slices.Index(c.Nodes, 1); one >= 0 {
			addCapacities(&series[i], series[one].Figures)
		}
		size := &r.Sizes[i]
		size.Nodes, size.Figures, size.Ratios = n, series[i].Spreads(), map[string]float64{}
		for key, spread := range size.Figures {
			if first := r.Sizes[0].Figures[key].Median; first > 0 {
				size.Ratios[key] = spread.Median / first
			}
		}
		if !c.NoParts {
			size.divide(measure(" nodes, profile", clusterRun{nodes: n, profileSeconds: int(math.Ceil(0.9 * size.Figures["seconds"].Median))}).samples)
		}
	}
	return r
}

// addCapacities compares each repetition with the same repetition on one node.
func addCapacities(s *report.Series, single map[string][]float64) {
	for rep := range s.Repeat {
		over := func(key string) float64 { return s.Figures[key][rep] / single[key][rep] }
		s.AddRuns("capacity.write", 1/over("busiest.write"))
		s.AddRuns("capacity.mixed", 1/over("busiest.mixed"))
		s.AddRuns("received.share", over("busiest.bytes"))
	}
}

// agree records the score digest of the first run, and compares later runs with it.
func (r *Report) agree(digest uint64) error {
	r.Answers = cmp.Or(r.Answers, report.Hex(digest))
	if report.Hex(digest) != r.Answers {
		return fmt.Errorf("%w: the answers to the queries are %#x, those of the first repetition %#x", bench.ErrWrongAnswers, digest, uint64(r.Answers))
	}
	return nil
}

// divide sets Parts. The proportions come from the samples of the profiled run, and the CPU time from the other runs.
func (s *Size) divide(samples map[string]int64) {
	write, total := s.Figures["cpu.write"].Median, s.Figures["cpu.total"].Median
	// Medians of different figures need not come from one run.
	s.Parts = map[string]float64{cpuprofile.PartQuery: total - min(total, write)}
	for _, n := range samples {
		s.Samples += n
	}
	for _, part := range cpuprofile.PartNames() {
		s.Parts[part] += min(write, total) * float64(samples[part]) / float64(max(1, s.Samples))
	}
	if s.Samples < 100 {
		s.Notes = append(s.Notes, fmt.Sprintf("%d samples are too few to tell the parts apart: give more --blocks", s.Samples))
	}
}
