package indexbench

import (
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/chaos/trace"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// OplistReport summarizes the passes of both arms over one op list.
type OplistReport struct {
	Trace     string     `json:"trace"`
	Generated bool       `json:"generated"` // if set, no published results apply
	D         int        `json:"d"`
	W         int        `json:"w"`
	Cap       int        `json:"cap"`
	Repeat    int        `json:"repeat"`
	Checksum  report.Hex `json:"op_checksum"`
	OplistArm
	Baseline *OplistArm `json:"baseline,omitempty"`
	// Ratio is the median rate over that of the baseline; 0 without one.
	Ratio float64 `json:"ratio_to_baseline,omitempty"`
}

// OplistArm has the figures of one arm.
type OplistArm struct {
	Rows      uint64        `json:"rows"`
	DepthSum  uint64        `json:"depth_sum"`
	RowHash   report.Hex    `json:"row_hash"`
	Held      uint64        `json:"held"`
	Distinct  uint64        `json:"distinct"`
	BlockOps  int           `json:"block_ops"`
	CPU       report.Spread `json:"cpu_seconds"`
	PerCPU    report.Spread `json:"block_ops_per_cpu_second"`
	QueryNs   Percentiles   `json:"query_ns"`             // medians
	BytesHeld Bytes         `json:"bytes_per_held_block"` // medians
	Runs      []Run         `json:"runs"`
}

// OplistConfig configures MeasureOplist.
type OplistConfig struct {
	List       oplist.Config
	Trace      string // file; empty = a trace is generated
	Requests   int    // of a generated trace; 0 = as many as the public one has
	Repeat     int    // processes for each arm
	NoBaseline bool
	CPUProfile string // file for a profile of extra passes of the kvcluster arm
	Spawn      Spawner
	// Progress, if set, receives a description of each step.
	Progress func(string)
}

func (c *OplistConfig) progress(format string, args ...any) {
	if c.Progress != nil {
		c.Progress(fmt.Sprintf(format, args...))
	}
}

// MeasureOplist interleaves both arms, each run in a fresh process, and verifies every query. A wrong
// result is an error that wraps bench.ErrWrongAnswers.
func MeasureOplist(ctx context.Context, c OplistConfig) (OplistReport, error) {
	r := OplistReport{Trace: c.Trace, D: c.List.Copies, W: c.List.Workers, Cap: c.List.Capacity, Repeat: c.Repeat}
	dir, err := os.MkdirTemp("", "kvcluster-bench-")
	if err != nil {
		return r, fmt.Errorf("benchmark: %w", err)
	}
	defer os.RemoveAll(dir)
	c.progress("building the op list")
	path := filepath.Join(dir, "oplist")
	requests := PublicRequests
	if c.Trace != "" {
		requests = math.MaxInt
	} else if c.Requests > 0 {
		requests = c.Requests
	}
	want, err := WriteTape(c.Trace, requests, c.List, path)
	if err != nil {
		return r, err
	}
	r.Generated, r.Checksum = c.Trace == "", report.Hex(want.Checksum)
	runs := map[string][]Run{}
	arms := []string{ArmKVCluster, ArmBaseline}
	if c.NoBaseline {
		arms = arms[:1]
	}
	for i := range c.Repeat {
		for j := range arms {
			name := arms[(i+j)%len(arms)]
			c.progress("op list %s: run %d of %d, %s", c.List, i+1, c.Repeat, name)
			job := Job{Row: RowOplist, Arm: name, Tape: path}
			res, err := c.Spawn.Do(ctx, job)
			if err != nil {
				return r, err
			}
			if err := res.Check(want); err != nil {
				return r, fmt.Errorf("op list %s: %w", c.List, err)
			}
			runs[name] = append(runs[name], *res.Run)
		}
	}
	if c.CPUProfile != "" {
		c.progress("op list %s: profile", c.List)
		if _, err := c.Spawn.Do(ctx, Job{Row: RowOplist, Arm: ArmKVCluster, Tape: path, CPUProfile: c.CPUProfile}); err != nil {
			return r, err
		}
	}
	r.OplistArm = summarize(runs[ArmKVCluster])
	if !c.NoBaseline {
		b := summarize(runs[ArmBaseline])
		r.Baseline, r.Ratio = &b, r.PerCPU.Median/b.PerCPU.Median
	}
	return r, nil
}

// WriteTape builds the op list of a trace file, or of a generated trace if file is empty. It writes
// the list to path and returns the expected results. The list is garbage on return, before any
// measurement.
func WriteTape(file string, requests int, cfg oplist.Config, path string) (want Answers, err error) {
	t, err := loadTrace(file, requests)
	if err != nil {
		return want, err
	}
	l, err := oplist.Build(t, cfg)
	if err != nil {
		return want, err
	}
	var known oplist.Known
	if filepath.Base(file) == oplist.Conversation && len(t.Requests) == PublicRequests {
		known, _ = oplist.ConversationKnown(cfg)
	}
	if want, err = ExpectedAnswers(l, known); err != nil {
		return want, err
	}
	return want, NewTape(l, t).WriteFile(path)
}

// PublicRequests is the length of the public conversation trace, and of a generated
// one in its place.
const PublicRequests = 12031

func summarize(runs []Run) OplistArm {
	if len(runs) == 0 {
		return OplistArm{}
	}
	r := &runs[0]
	median := func(figure func(*Run) float64) float64 { return report.SpreadOf(runs, figure).Median }
	return OplistArm{
		Rows: r.Rows, DepthSum: r.DepthSum, RowHash: r.RowHash, Held: r.Held, Distinct: r.Distinct, BlockOps: r.BlockOps,
		CPU:    report.SpreadOf(runs, func(r *Run) float64 { return r.CPU }),
		PerCPU: report.SpreadOf(runs, func(r *Run) float64 { return r.PerCPU }),
		QueryNs: Percentiles{
			P50: median(func(r *Run) float64 { return r.QueryNs.P50 }),
			P99: median(func(r *Run) float64 { return r.QueryNs.P99 }),
		},
		BytesHeld: Bytes{
			Live: median(func(r *Run) float64 { return r.BytesHeld.Live }),
			RSS:  median(func(r *Run) float64 { return r.BytesHeld.RSS }),
		},
		Runs: runs,
	}
}

// Print writes the report as a table: medians, lowest and highest run.
func (r *OplistReport) Print(w io.Writer) error {
	source := r.Trace
	if r.Generated {
		source = "generated trace"
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(t, "op list\t%s  D=%d W=%d CAP=%d  checksum %#016x  %d block ops, %d held, %d distinct\n", source, r.D, r.W, r.Cap, uint64(r.Checksum), r.BlockOps, r.Held, r.Distinct)
	fmt.Fprintf(t, "answers\t%d rows, depth sum %d, row hash %#016x: all as expected\n", r.Rows, r.DepthSum, uint64(r.RowHash))
	fmt.Fprintf(t, "runs\t%d processes for each arm\n\n", r.Repeat)
	fmt.Fprintf(t, "\tM block ops/CPU-s\tlow..high\tquery p50\tp99\tbytes/held live\tRSS\t\n")
	row := func(name string, a *OplistArm) {
		fmt.Fprintf(t, "%s\t%.1f\t%.1f..%.1f\t%.0f ns\t%.0f ns\t%.1f\t%.1f\t\n", name, a.PerCPU.Median/1e6, a.PerCPU.Min/1e6, a.PerCPU.Max/1e6,
			a.QueryNs.P50, a.QueryNs.P99, a.BytesHeld.Live, a.BytesHeld.RSS)
	}
	row(ArmKVCluster, &r.OplistArm)
	if r.Baseline != nil {
		row(ArmBaseline, r.Baseline)
		fmt.Fprintf(t, "ratio\t%.1f\t\t\t\t\t\t\n", r.Ratio)
	}
	return t.Flush()
}

// loadTrace reads the first requests of a trace file. If path is empty, it generates a trace shaped
// like the public one.
func loadTrace(path string, requests int) (*trace.Trace, error) {
	if path == "" {
		return trace.Generate(trace.DefaultGenerate(requests))
	}
	t, err := trace.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return t.Head(requests), nil
}
