package clusterbench

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/cpuprofile"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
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
	// (fanout.Config.Linger).
	Settle time.Duration
	// NoParts skips each size's extra, profiled run. ProfileDir, if set, receives that run's profiles,
	// one per node.
	NoParts    bool
	ProfileDir string
	Progress   func(string)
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

// Validate reports the first unusable value.
func (c *Config) Validate() error {
	for _, n := range c.Nodes {
		if n < 1 || n > 64 {
			return fmt.Errorf("%w: %d nodes, want 1 to 64", bench.ErrJob, n)
		}
	}
	switch {
	case c.Replicas < 1 || c.Replicas > 7:
		return fmt.Errorf("%w: %d replicas, want 1 to 7", bench.ErrJob, c.Replicas)
	case c.Repeat < 1:
		return fmt.Errorf("%w: %d repetitions, want at least 1", bench.ErrJob, c.Repeat)
	case c.Blocks < 1 || c.Blocks > 1e8:
		return fmt.Errorf("%w: %d blocks, want 1 to 100 million", bench.ErrJob, c.Blocks)
	case c.Workers < 1 || c.Workers > 4096:
		return fmt.Errorf("%w: %d workers, want 1 to 4096", bench.ErrJob, c.Workers)
	case c.BlockSize < 1 || c.BlockSize > 512:
		return fmt.Errorf("%w: block size %d, want 1 to 512", bench.ErrJob, c.BlockSize)
	case c.Capacity < 1 || c.Lanes < 1:
		return fmt.Errorf("%w: cache of %d blocks and %d lanes, want at least 1 of each", bench.ErrJob, c.Capacity, c.Lanes)
	case slices.ContainsFunc(c.Prompts, func(share int) bool { return share < 1 || share > 100 }):
		return fmt.Errorf("%w: shares of system prompts %v, want 1 to 100 each", bench.ErrJob, c.Prompts)
	case c.ChangePrompts && len(c.Prompts) == 0:
		return fmt.Errorf("%w: --change-prompts needs --prompts", bench.ErrJob)
	case !(c.Rate >= 0):
		return fmt.Errorf("%w: rate %g, want at least 0", bench.ErrJob, c.Rate)
	}
	return nil
}

// Workload returns the configuration of the recorded work.
func (c *Config) Workload() workload.Config {
	return workload.Config{Trace: c.Trace, Blocks: c.Blocks, Workers: c.Workers, BlockSize: c.BlockSize, Capacity: c.Capacity, Prompts: c.Prompts, ChangePrompts: c.ChangePrompts}
}

// NodeOptions returns the configuration of the nodes.
func (c *Config) NodeOptions() harness.Options {
	return harness.Options{Command: c.Command, Replicas: c.Replicas, Lanes: c.Lanes}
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
	// The engines' totals, the number of queries and a digest of their scores. Block counts and the
	// digest are equal in all repetitions.
	Batches uint64     `json:"batches"`
	Stored  uint64     `json:"stored_blocks"`
	Removed uint64     `json:"removed_blocks"`
	Held    uint64     `json:"held_blocks"`
	Queries int        `json:"queries"`
	Answers report.Hex `json:"answers"`
	Sizes   []Size     `json:"sizes"`
}

// Size has the figures of one number of nodes; their names are the Figure
// constants.
type Size struct {
	Nodes   int                      `json:"nodes"`
	Figures map[string]report.Spread `json:"figures"`
	// Ratios are the medians over those of the first size in the report.
	Ratios map[string]float64 `json:"ratios"`
	// Parts has CPU seconds per million blocks by component: the write phase, divided in the
	// proportions of the profile, and the queries. They add up to the median of FigureTotal.
	Parts map[string]float64 `json:"parts,omitempty"`
	// Samples of the profiled pass: 10 ms of CPU each.
	Samples int64    `json:"samples,omitempty"`
	Notes   []string `json:"notes,omitempty"`
}

// Figures of one cluster size, summed over its nodes.
const (
	FigureTotal     = "cpu.total"        // CPU seconds per million blocks stored or removed, including queries
	FigureWrite     = "cpu.write"        // the same for the write phase alone, which ends when all replicas have applied it
	FigureWriteNet  = "cpu.write.net"    // FigureWrite minus the idle cluster's CPU in the same time
	FigureApart     = "cpu.apart"        // FigureWrite of as many standalone nodes, which divide the engines among them
	FigureOverApart = "cpu.over.apart"   // the overhead of clustering: FigureWrite over FigureApart
	FigureQuery     = "cpu.query"        // CPU microseconds of a query
	FigureIdle      = "cpu.idle"         // CPU milliseconds per second between the warm-up and the write phase
	FigureFrame     = "wire.frame"       // frame bytes per stored block sent to another node
	FigureLink      = "wire.link"        // link payload bytes per such block, including control messages
	FigureWire      = "wire.all"         // all link bytes per such block, including headers, acknowledgements and heartbeats
	FigureKnown     = "wire.known"       // percentage of those blocks sent by reference, because the session had carried them before
	FigureForwarded = "wire.forwarded"   // stored blocks sent to other nodes, for each stored block
	FigureCPUMost   = "balance.cpu"      // CPU of the busiest node over the mean, write phase
	FigureHeldMost  = "balance.held"     // held blocks of the fullest node over the mean
	FigureSeconds   = "seconds"          // of the write phase, wall time
	FigureAgain     = "queries.again"    // queries retried after a partial response
	FigureStale     = "queries.stale"    // responses marked stale
	FigureGaps      = "streams.gaps"     // gaps that replay closed
	FigureFrames    = "frames.forwarded" // frames sent to other nodes
)

// Figures of the busiest node. Capacity is the CPU of a single node over that of the busiest.
const (
	FigureBusiestWrite  = "busiest.write" // CPU seconds for a million blocks of the whole cluster
	FigureBusiestMixed  = "busiest.mixed" // the same with one query per blocksPerQuery blocks
	FigureBusiestBytes  = "busiest.bytes" // event and replica bytes received per block of the whole cluster
	FigureCapacityWrite = "capacity.write"
	FigureCapacityMixed = "capacity.mixed"
	FigureBytesShare    = "received.share" // FigureBusiestBytes over that of a single node
	FigureOwners        = "queries.owners" // owners read per query, excluding hedges
	FigureHedges        = "queries.hedges" // per query
	FigureLaneFrames    = "lanes.frames"   // of the busiest lane over the mean of its node
	FigureLaneTime      = "lanes.time"     // the same for busy time
)

// Measure measures clusters of node processes on loopback. It interleaves the sizes, with fresh
// processes and the same work in every repetition. A lost block, or a response that differs from the
// reference model, is an error.
func Measure(ctx context.Context, c Config) (*Report, error) {
	c.SetDefaults()
	if err := c.Validate(); err != nil {
		return nil, err
	}
	work, err := workload.New(ctx, c.Workload())
	if err != nil {
		return nil, err
	}
	debug.FreeOSMemory() // the recording's garbage must not be collected beside a measurement
	r := &Report{
		Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Trace: c.Trace, Generated: c.Trace == "",
		Workers: c.Workers, Replicas: c.Replicas, BlockSize: c.BlockSize, Rate: c.Rate, Repeat: c.Repeat,
		Requests: len(work.Trace.Requests), Queries: len(work.Queries),
	}
	r.FirstIDs, r.LargestIDs = work.FirstIDs()
	runs := make([]map[string][]float64, len(c.Nodes))
	notes := make([][]string, len(c.Nodes))
	for i := range runs {
		runs[i] = map[string][]float64{}
	}
	for rep, i := range compare.Interleave(c.Repeat, len(c.Nodes)) {
		c.progress("%d nodes: repetition %d of %d", c.Nodes[i], rep+1, c.Repeat)
		run, err := measureRun(ctx, &c, work, c.Nodes[i], false, 0)
		if err == nil {
			err = r.agree(run)
		}
		if err != nil {
			return nil, fmt.Errorf("%d nodes, repetition %d: %w", c.Nodes[i], rep+1, err)
		}
		if run.retries > 0 {
			notes[i] = append(notes[i], fmt.Sprintf("repetition %d retried %d partial responses; the first lacked %s", rep+1, run.retries, run.missing))
		}
		figures := run.figures()
		if n := c.Nodes[i]; n > 1 && !c.NoApart {
			c.progress("%d standalone nodes: repetition %d of %d", n, rep+1, c.Repeat)
			apart, err := measureRun(ctx, &c, work, n, true, 0)
			if err != nil {
				return nil, fmt.Errorf("%d standalone nodes, repetition %d: %w", n, rep+1, err)
			}
			figures[FigureApart] = apart.figures()[FigureWrite]
			figures[FigureOverApart] = figures[FigureWrite] / figures[FigureApart]
		}
		for k, v := range figures {
			runs[i][k] = append(runs[i][k], v)
		}
	}
	addCapacities(c.Nodes, runs)
	for i, n := range c.Nodes {
		s := Size{Nodes: n, Figures: map[string]report.Spread{}, Ratios: map[string]float64{}, Notes: notes[i]}
		for k, v := range runs[i] {
			s.Figures[k] = report.NewSpread(v)
			if first := report.NewSpread(runs[0][k]).Median; first > 0 {
				s.Ratios[k] = s.Figures[k].Median / first
			}
		}
		if !c.NoParts {
			c.progress("%d nodes: profile", n)
			run, err := measureRun(ctx, &c, work, n, false, time.Duration(0.9*s.Figures[FigureSeconds].Median*float64(time.Second)))
			if err == nil {
				err = r.agree(run)
			}
			if err != nil {
				return nil, fmt.Errorf("%d nodes, profile: %w", n, err)
			}
			s.divide(run)
		}
		r.Sizes = append(r.Sizes, s)
	}
	return r, nil
}

func (c *Config) progress(format string, args ...any) {
	if c.Progress != nil {
		c.Progress(fmt.Sprintf(format, args...))
	}
}

// agree records the totals and the score digest of the first run, and compares later runs with them.
func (r *Report) agree(run *clusterRun) error {
	if r.Batches == 0 {
		r.Batches, r.Stored, r.Removed, r.Held, r.Answers = run.batches, run.stored, run.removed, run.held, report.Hex(run.digest)
	}
	switch {
	case run.stored != r.Stored || run.removed != r.Removed || run.held != r.Held:
		return fmt.Errorf("%w: engines stored %d, removed %d and hold %d blocks, but %d, %d and %d in the first repetition", bench.ErrCluster, run.stored, run.removed, run.held, r.Stored, r.Removed, r.Held)
	case report.Hex(run.digest) != r.Answers:
		return fmt.Errorf("%w: the answers to the queries are %#x, those of the first repetition %#x", bench.ErrWrongAnswers, run.digest, uint64(r.Answers))
	}
	return nil
}

// divide sets Parts. The proportions come from the profiled run, and the CPU time from the other runs.
func (s *Size) divide(run *clusterRun) {
	write, total := s.Figures[FigureWrite].Median, s.Figures[FigureTotal].Median
	// Medians of different figures need not come from one run.
	s.Parts = map[string]float64{cpuprofile.PartQuery: total - min(total, write)}
	var sum int64
	for _, n := range run.samples {
		sum += n
	}
	s.Samples = sum
	for _, part := range cpuprofile.PartNames() {
		if n := run.samples[part]; sum > 0 {
			s.Parts[part] += min(write, total) * float64(n) / float64(sum)
		}
	}
	if sum < 100 {
		s.Notes = append(s.Notes, fmt.Sprintf("%d samples are too few to tell the parts apart: give more --blocks", sum))
	}
}
