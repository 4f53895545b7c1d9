package indexbench

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/mock/trace"
	"github.com/kvcluster/kvcluster/chaos/oplist"
)

// Config configures Measure.
type Config struct {
	Only   []string // names of rows; empty = all
	Trace  string   // file of the conversation trace; empty = generated
	Repeat int      // processes for each row and arm
	Quick  bool     // small inputs, to check that it runs
	// ProfileDir, if set, receives a CPU profile of every row, taken in an extra repetition that is
	// not reported.
	ProfileDir string
	Spawn      Spawner
}

// Measure runs the rows, with a new process for each repetition and arm. It interleaves the rows,
// so that each one's repetitions are spread over the whole run. A wrong query result ends it with an
// error that wraps bench.ErrWrongAnswers or names the row.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	return bench.Result(ctx, func(s *bench.Scenario) *report.Report {
		rows := bench.Must(selectRows(c.Only))
		list, requests := oplist.Config{Copies: 4, Workers: 128, Capacity: 8192}, 0
		if c.Quick {
			list, requests = oplist.Config{Copies: 1, Workers: 16, Capacity: 2048}, 2000
		}
		m := newParent(s, c.Spawn, Job{Trace: c.Trace, Quick: c.Quick}, requests, list)
		r := report.New("", c.Trace, c.Quick, c.Repeat)
		r.List, r.Checksum = list.String(), report.Hex(m.want.Checksum)
		series := bench.Map(rows, func(row Row) report.Series {
			return report.Series{Row: report.Row{Name: row.Name, Title: row.Title, Measures: row.Measures}}
		})
		for rep := range c.Repeat {
			for i, row := range rows {
				m.repetition(row, &series[i], rep)
			}
		}
		for i, row := range rows {
			r.Add(series[i])
			if c.ProfileDir != "" {
				bench.Check(os.MkdirAll(c.ProfileDir, 0o755))
				m.do(row.Name, row.arms(c.Quick)[0], filepath.Join(c.ProfileDir, row.Name+".pprof"))
			}
		}
		return r
	})
}

// parent has what all repetitions share.
type parent struct {
	*bench.Scenario
	spawn Spawner
	job   Job
	want  Answers
}

func newParent(s *bench.Scenario, spawn Spawner, job Job, requests int, list oplist.Config) *parent {
	p := &parent{Scenario: s, spawn: spawn, job: job}
	p.job.Tape, p.want = WriteTape(s, job.Trace, requests, list)
	return p
}

// do runs one arm, and checks the results of the op list.
func (p *parent) do(row, arm, profile string) Result {
	j := p.job
	j.Row, j.Arm, j.CPUProfile = row, arm, profile
	result := bench.Must(p.spawn.Do(p, j))
	if row == RowOplist {
		bench.Check(result.Check(p.want))
	}
	return result
}

func (r *Row) arms(quick bool) []string {
	switch {
	case quick && r.QuickArms != nil:
		return r.QuickArms
	case r.Arms == nil:
		return []string{""}
	}
	return r.Arms
}

// repetition measures all arms of a row once, in rotated order.
func (p *parent) repetition(row Row, s *report.Series, rep int) {
	arms, results := row.arms(p.job.Quick), map[string]Result{}
	for j := range arms {
		arm := arms[(rep+j)%len(arms)]
		p.Stage("%s %s: repetition %d", row.Name, arm, rep+1)
		res := p.do(row.Name, arm, "")
		s.Inputs = res.Inputs
		if res.Invalid != "" {
			s.Invalid = append(s.Invalid, fmt.Sprintf("repetition %d %s: %s", rep+1, arm, res.Invalid))
			continue
		}
		results[arm] = res
	}
	switch {
	case len(results) < len(arms):
	case row.derive != nil:
		s.Add(row.derive(results))
	default:
		s.Add(results[arms[0]].Figures)
	}
}

// publicRequests is the length of the public conversation trace, and of a generated one in its place.
const publicRequests = 12031

// WriteTape builds the op list of a trace file, or of a generated trace if file is empty, from its first requests; 0 = all.
// It returns the tape's path, and the expected results. The list is garbage on return, before any measurement.
func WriteTape(s *bench.Scenario, file string, requests int, cfg oplist.Config) (path string, want Answers) {
	all := math.MaxInt
	if file == "" {
		all = publicRequests
	}
	t := workload.LoadTrace(file, cmp.Or(requests, all))
	var known oplist.Known
	if filepath.Base(file) == oplist.Conversation && len(t.Requests) == publicRequests {
		known, _ = oplist.ConversationKnown(cfg)
	}
	return writeTape(s, t, cfg, known)
}

// WriteCodingTape is WriteTape for a file of coding sessions. Its blocks have 64 tokens, as recorded.
func WriteCodingTape(s *bench.Scenario, file string, sessions int, cfg oplist.Config) (path string, want Answers) {
	const publicSessions, publicTurns, tokensPerID = 185, 40, 4 * 64
	all := trace.GenerateCodingSessions(publicSessions, publicTurns)
	if file != "" {
		all = bench.Must(trace.ReadCodingSessions(file))
	}
	if sessions > 0 {
		all = all[:min(sessions, len(all))]
	}
	return writeTape(s, trace.FromCoding(all, tokensPerID), cfg, oplist.Known{})
}

func writeTape(s *bench.Scenario, t *trace.Trace, cfg oplist.Config, known oplist.Known) (path string, want Answers) {
	s.Stage("building the op list %s", cfg)
	l := bench.Must(oplist.Build(t, cfg))
	path = filepath.Join(s.TempDir(), "oplist")
	bench.Check(NewTape(l, t).WriteFile(path))
	return path, bench.Must(ExpectedAnswers(l, known))
}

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
	Requests   int    // of the trace; 0 = all
	Repeat     int    // processes for each arm
	NoBaseline bool
	CPUProfile string // file for a profile of extra passes of the kvcluster arm
	Spawn      Spawner
}

// MeasureOplist interleaves both arms, each run in a fresh process, and verifies every query. A wrong
// result is an error that wraps bench.ErrWrongAnswers.
func MeasureOplist(ctx context.Context, c OplistConfig) (OplistReport, error) {
	return bench.Result(ctx, func(s *bench.Scenario) OplistReport {
		m := newParent(s, c.Spawn, Job{Trace: c.Trace}, c.Requests, c.List)
		runs, arms := map[string][]Run{}, []string{ArmKVCluster, ArmBaseline}
		if c.NoBaseline {
			arms = arms[:1]
		}
		for i, arm := range bench.Interleave(c.Repeat, arms) {
			s.Stage("op list %s: run %d of %d, %s", c.List, i+1, c.Repeat, arm)
			runs[arm] = append(runs[arm], *m.do(RowOplist, arm, "").Run)
		}
		if c.CPUProfile != "" {
			m.do(RowOplist, ArmKVCluster, c.CPUProfile)
		}
		r := OplistReport{
			Trace: c.Trace, Generated: c.Trace == "", D: c.List.Copies, W: c.List.Workers, Cap: c.List.Capacity, Repeat: c.Repeat,
			Checksum: report.Hex(m.want.Checksum), OplistArm: summarize(runs[ArmKVCluster]),
		}
		if !c.NoBaseline {
			r.Baseline = new(summarize(runs[ArmBaseline]))
			r.Ratio = r.PerCPU.Median / r.Baseline.PerCPU.Median
		}
		return r
	})
}

func summarize(runs []Run) OplistArm {
	r := &runs[0]
	median := func(figure func(Run) float64) float64 { return report.SpreadOf(runs, figure).Median }
	return OplistArm{
		Rows: r.Rows, DepthSum: r.DepthSum, RowHash: r.RowHash, Held: r.Held, Distinct: r.Distinct, BlockOps: r.BlockOps,
		CPU:    report.SpreadOf(runs, func(r Run) float64 { return r.CPU }),
		PerCPU: report.SpreadOf(runs, func(r Run) float64 { return r.PerCPU }),
		QueryNs: Percentiles{
			P50: median(func(r Run) float64 { return r.QueryNs.P50 }),
			P99: median(func(r Run) float64 { return r.QueryNs.P99 }),
		},
		BytesHeld: Bytes{
			Live: median(func(r Run) float64 { return r.BytesHeld.Live }),
			RSS:  median(func(r Run) float64 { return r.BytesHeld.RSS }),
		},
		Runs: runs,
	}
}

// Print writes the report as a table: medians, lowest and highest run.
func (r *OplistReport) Print(w io.Writer) error {
	source := cmp.Or(r.Trace, "generated trace")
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
