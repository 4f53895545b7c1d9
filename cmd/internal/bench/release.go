package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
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
	commands map[string][]string // by arm
	work     *clusterWork        // of the query rows; nil before the first
}

func releaseRows() []releaseRow {
	type target struct {
		arm       string
		must, aim float64
	}
	row := func(name, title, unit string, targets ...target) Row {
		r := Row{Name: name, Title: title, Arms: []string{armRelease}, Measures: []Measure{{Key: armRelease, Title: armRelease, Unit: unit}}}
		for _, t := range targets {
			r.Arms = append(r.Arms, t.arm)
			r.Measures = append(r.Measures, Measure{Key: t.arm, Title: t.arm, Unit: unit},
				Measure{Key: t.arm + ".ratio", Title: t.arm + " over " + armRelease, Unit: "x", AtLeast: t.must, Aim: t.aim})
		}
		return r
	}
	return []releaseRow{
		{row("block16", "CPU per block operation, saturated ingest, block size 16", "ns", target{armOne, 0.85, 0.6}), ingestCost(16, 3000, 65_536)},
		{row("page1", "CPU per block operation, saturated ingest, page size 1", "ns", target{armOne, 0.85, 0.6}), ingestCost(1, 350, 131_072)},
		{row("query1", "CPU per query, one node, as JSON and through the Go client", "us", target{armOne, 0.75, 0.5}, target{armClient, 0.55, 0.3}), queryCost(1, queryCPU)},
		{row("query8", "CPU per JSON query, summed over eight nodes", "us", target{armOne, 0.6, 0.35}), queryCost(8, queryCPU)},
		{row("lone3", "median latency of a lone JSON query, three nodes", "us", target{armOne, 1.05, 0.8}), queryCost(3, loneLatency)},
	}
}

// MeasureRelease compares this program with another kvcluster binary in interleaved runs. Each
// ratio pairs the runs of one repetition. An answer that differs from the reference model is an error.
// If rows fail, the report has the others.
func MeasureRelease(ctx context.Context, c ReleaseConfig) (*Report, error) {
	rows := releaseRows()
	var names []string
	for _, row := range rows {
		names = append(names, row.Name)
	}
	for _, name := range c.Only {
		if !slices.Contains(names, name) {
			return nil, fmt.Errorf("%w: unknown row %q; the rows are %s", ErrJob, name, strings.Join(names, ", "))
		}
	}
	dir, err := os.MkdirTemp("", "kvcluster-release-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	b := &releaseBench{
		peerBench: peerBench{PeerConfig: PeerConfig{Trace: c.Trace, Quick: c.Quick}, dir: dir},
		commands:  map[string][]string{armOne: c.Ours, armRelease: c.Baseline},
	}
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
			b.Ours = b.commands[arm]
			figures, err := repetition(ctx, []string{armOne})
			return 1e3 / figures[armOne+".rate"], err
		})
	}
}
