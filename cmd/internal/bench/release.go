package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
)

// ReleaseConfig says what MeasureRelease compares.
type ReleaseConfig struct {
	Ours, Baseline []string // start the two programs: the words before "serve"
	Trace          string   // empty = generated
	Only           []string // names of rows; empty = all
	Repeat         int
	Quick          bool // small inputs and short waits
	Progress       func(string)
}

// Arms beside armOne.
const (
	armRelease = "baseline"
	armClient  = "client" // armOne, queried through client.Query
)

// releaseRow is one comparison. prepare calls repeat once with a function that measures an arm.
type releaseRow struct {
	Row
	prepare func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error
}

type measureArm func(arm string) (float64, error)

// releaseBench is what the rows share.
type releaseBench struct {
	peerBench
	work *clusterWork // of the query rows; nil before the first
}

func releaseRows() []releaseRow {
	row := func(name, title, unit string, arms ...string) Row {
		r := Row{Name: name, Title: title, Arms: append([]string{armRelease}, arms...), Measures: []Measure{{Key: armRelease, Title: armRelease, Unit: unit}}}
		for _, arm := range arms {
			r.Measures = append(r.Measures, Measure{Key: arm, Title: arm, Unit: unit},
				Measure{Key: arm + ".ratio", Title: arm + " over " + armRelease, Unit: "x", AtLeast: 1.05, Aim: 0.8})
		}
		return r
	}
	return []releaseRow{
		{row("ingest2000", "CPU per block operation, saturated ingest from 2,000 workers", "ns", armOne), fleetCost(saturatedFleet)},
		{row("query2000", "CPU per query through the Go client, one node with 2,000 workers", "us", armOne), fleetCost(fleetQueries)},
		{row("block16", "CPU per block operation, saturated ingest, block size 16", "ns", armOne), ingestCost(16, 3000, 65_536)},
		{row("page1", "CPU per block operation, saturated ingest, page size 1", "ns", armOne), ingestCost(1, 350, 131_072)},
		{row("query1", "CPU per query, one node, as JSON and through the Go client", "us", armOne, armClient), queryCost(1, queryCPU)},
		{row("query8", "CPU per JSON query, summed over eight nodes", "us", armOne), queryCost(8, queryCPU)},
		{row("lone3", "median latency of a lone JSON query, three nodes", "us", armOne), queryCost(3, loneLatency)},
	}
}

// MeasureRelease compares this program with another kvcluster binary in interleaved runs. Each
// ratio pairs the runs of one repetition. An answer that differs from the reference model is an error.
// If rows fail, the report has the others.
func MeasureRelease(ctx context.Context, c ReleaseConfig) (*Report, error) {
	rows := releaseRows()
	if err := checkRowNames(c.Only, rows, func(r releaseRow) string { return r.Name }); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "kvcluster-release-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	b := &releaseBench{peerBench: peerBench{PeerConfig: PeerConfig{Ours: c.Ours, Baseline: c.Baseline, Trace: c.Trace, Quick: c.Quick}, dir: dir}}
	report := &Report{Name: "release", Time: time.Now().UTC().Truncate(time.Second), Host: thisHost(), Trace: c.Trace, Generated: c.Trace == "", Quick: c.Quick, Repeat: c.Repeat}
	var failed []error
	for _, row := range rows {
		if len(c.Only) > 0 && !slices.Contains(c.Only, row.Name) || ctx.Err() != nil {
			continue
		}
		c.Progress(row.Name + ": inputs")
		s := rowState{row: row.Row, repeat: c.Repeat, figures: map[string][]float64{}}
		if err := row.prepare(ctx, b, func(measure measureArm) error { return s.interleave(measure, c.Progress) }); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", row.Name, err))
			continue
		}
		s.inputs = b.inputs
		report.Rows = append(report.Rows, s.report())
	}
	return report, errors.Join(append(failed, ctx.Err())...)
}

// interleave measures all arms in every repetition, each time starting with the next.
func (s *rowState) interleave(measure measureArm, progress func(string)) error {
	arms := s.row.Arms
	for rep := range s.repeat {
		progress(fmt.Sprintf("%s: repetition %d of %d", s.row.Name, rep+1, s.repeat))
		for i := range arms {
			arm := arms[(rep+i)%len(arms)]
			v, err := measure(arm)
			if err != nil {
				return fmt.Errorf("%s, repetition %d: %w", arm, rep+1, err)
			}
			s.figures[arm] = append(s.figures[arm], v)
		}
		for _, arm := range arms[1:] {
			s.figures[arm+".ratio"] = append(s.figures[arm+".ratio"], s.figures[arm][rep]/s.figures[armRelease][rep])
		}
	}
	return nil
}

// ingestCost runs the peer comparison's saturated ingest, with a fresh process for every run.
func ingestCost(blockSize, requests, capacity int) func(context.Context, *releaseBench, func(measureArm) error) error {
	return func(ctx context.Context, b *releaseBench, repeat func(measureArm) error) error {
		repetition, err := b.prefill(blockSize, b.size(requests, 10), capacity, 0)
		if err != nil {
			return err
		}
		return repeat(func(arm string) (float64, error) {
			figures, err := repetition(ctx, []string{arm})
			return 1e3 / figures[arm+".rate"], err
		})
	}
}
