package releasebench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/peerbench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
)

// Config configures Measure.
type Config struct {
	Ours, Baseline []string // start the two programs: the words before "serve"; only modelsRow and queriesRow need no Baseline
	Trace          string   // empty = generated
	Only           []string // names of rows; empty = all but those two
	Models
	Repeat   int
	Quick    bool // small inputs and short waits
	Progress func(string)
}

// armClient is compare.ArmOne, queried through client.Query.
const armClient = "client"

// releaseRow is one comparison. prepare calls repeat once with a function that measures an arm.
type releaseRow struct {
	report.Row
	prepare func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error
}

type measureArm func(arm string) (float64, error)

// releaseBench is the state that the rows share.
type releaseBench struct {
	compare.Bench
	work *workload.Work // of the query rows; nil before the first
}

func releaseRows() []releaseRow {
	row := func(name, title, unit string, arms ...string) report.Row {
		r := report.Row{Name: name, Title: title, Arms: append([]string{compare.ArmRelease}, arms...), Measures: []report.Measure{{Key: compare.ArmRelease, Title: compare.ArmRelease, Unit: unit}}}
		for _, arm := range arms {
			r.Measures = append(r.Measures, report.Measure{Key: arm, Title: arm, Unit: unit},
				report.Measure{Key: arm + ".ratio", Title: arm + " over " + compare.ArmRelease, Unit: "x", AtLeast: 1.05, Aim: 0.8})
		}
		return r
	}
	return []releaseRow{
		{row("ingest2000", "CPU per block operation, saturated ingest from 2,000 workers", "ns", compare.ArmOne), fleetCost((*releaseBench).Fleet, saturatedFleet(2))},
		{row("ingest-full", "CPU per block operation, saturated ingest of a plain model's long prompts", "ns", compare.ArmOne), fleetCost(busyFleet(pacedfleet.StateGroup{}), saturatedFleet(busyRequests))},
		{row("ingest-window-all", "the same for a window that retains every block", "ns", compare.ArmOne), fleetCost(busyFleet(pacedfleet.WindowAll), saturatedFleet(busyRequests))},
		{row("query2000", "CPU per query through the Go client, one node with 2,000 workers", "us", compare.ArmOne), fleetCost((*releaseBench).Fleet, fleetQueries)},
		{row("block16", "CPU per block operation, saturated ingest, block size 16", "ns", compare.ArmOne), ingestCost(16, 3000, 65_536)},
		{row("page1", "CPU per block operation, saturated ingest, page size 1", "ns", compare.ArmOne), ingestCost(1, 350, 131_072)},
		{row("query1", "CPU per query, one node, as JSON and through the Go client", "us", compare.ArmOne, armClient), queryCost(1, queryCPU)},
		{row("query8", "CPU per JSON query, summed over eight nodes", "us", compare.ArmOne), queryCost(8, queryCPU)},
		{row("lone3", "median latency of a lone JSON query, three nodes", "us", compare.ArmOne), queryCost(3, loneLatency)},
	}
}

// Measure compares this program with another kvcluster binary in interleaved runs. Each ratio
// pairs the runs of one repetition. A response that differs from the reference model is an error. If
// rows fail, the report has the others.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	rows := releaseRows()
	if err := c.validate(rows); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "kvcluster-release-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	b := &releaseBench{Bench: compare.Bench{Config: compare.Config{Ours: c.Ours, Baseline: c.Baseline, Trace: c.Trace, Quick: c.Quick}, Dir: dir}}
	result := &report.Report{Name: "release", Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Trace: c.Trace, Generated: c.Trace == "", Quick: c.Quick, Repeat: c.Repeat}
	var failed []error
	for _, row := range rows {
		if len(c.Only) > 0 && !slices.Contains(c.Only, row.Name) || ctx.Err() != nil {
			continue
		}
		c.Progress(row.Name + ": inputs")
		s := report.Series{Row: row.Row, Repeat: c.Repeat, Figures: map[string][]float64{}}
		if err := row.prepare(ctx, b, func(measure measureArm) error { return interleave(&s, measure, c.Progress) }); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", row.Name, err))
			continue
		}
		s.Inputs = b.Inputs
		result.Rows = append(result.Rows, s.Report())
	}
	b.Repeat = c.Repeat
	b.Progress = c.Progress
	if slices.Contains(c.Only, modelsRow) {
		rows, err := measureModels(ctx, &b.Bench, c.Models)
		result.Rows = append(result.Rows, rows...)
		failed = append(failed, err)
	}
	if slices.Contains(c.Only, queriesRow) {
		rows, err := measureQueries(ctx, &b.Bench, c.Models)
		result.Rows = append(result.Rows, rows...)
		failed = append(failed, err)
	}
	return result, errors.Join(append(failed, ctx.Err())...)
}

func (c *Config) validate(rows []releaseRow) error {
	rows = append(slices.Clip(rows), releaseRow{Row: report.Row{Name: modelsRow}}, releaseRow{Row: report.Row{Name: queriesRow}})
	if err := bench.CheckRowNames(c.Only, rows, func(r releaseRow) string { return r.Name }); err != nil {
		return err
	}
	needsBaseline := func(row string) bool { return row != modelsRow && row != queriesRow }
	if c.Baseline == nil && (len(c.Only) == 0 || slices.ContainsFunc(c.Only, needsBaseline)) {
		return fmt.Errorf("%w: only the rows %s and %s run without a baseline; name another kvcluster binary with --baseline", bench.ErrJob, modelsRow, queriesRow)
	}
	if !slices.Contains(c.Only, queriesRow) {
		return c.Models.validate(false)
	}
	if slices.Contains(c.Only, modelsRow) {
		return errors.Join(c.Models.validate(true), c.Models.validate(false))
	}
	return c.Models.validate(true)
}

// interleave measures all arms in every repetition, and adds their ratios to the baseline.
func interleave(s *report.Series, measure measureArm, progress func(string)) error {
	arms := s.Row.Arms
	for rep, i := range compare.Interleave(s.Repeat, len(arms)) {
		progress(fmt.Sprintf("%s: repetition %d of %d", s.Row.Name, rep+1, s.Repeat))
		arm := arms[i]
		v, err := measure(arm)
		if err != nil {
			return fmt.Errorf("%s, repetition %d: %w", arm, rep+1, err)
		}
		s.Figures[arm] = append(s.Figures[arm], v)
	}
	for rep := range s.Repeat {
		for _, arm := range arms[1:] {
			s.Figures[arm+".ratio"] = append(s.Figures[arm+".ratio"], s.Figures[arm][rep]/s.Figures[compare.ArmRelease][rep])
		}
	}
	return nil
}

// ingestCost runs the peer comparison's saturated ingest, with a fresh process for every run.
func ingestCost(blockSize, requests, capacity int) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error {
		repetition, err := peerbench.Prefill(&b.Bench, blockSize, b.Size(requests, 10), capacity, 0)
		if err != nil {
			return err
		}
		return repeat(func(arm string) (float64, error) {
			figures, err := repetition(ctx, []string{arm})
			return 1e3 / figures[arm+".rate"], err
		})
	}
}
