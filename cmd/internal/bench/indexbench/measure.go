package indexbench

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/oplist"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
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
	Progress   func(string)
}

// selectRows returns the named rows, or all rows if only is empty.
func selectRows(only []string) ([]Row, error) {
	all := Rows()
	if len(only) == 0 {
		return all, nil
	}
	for _, name := range only {
		if _, err := findRow(name); err != nil {
			names := make([]string, len(all))
			for i := range all {
				names[i] = all[i].Name
			}
			return nil, fmt.Errorf("%w: want some of %q", err, names)
		}
	}
	return slices.DeleteFunc(all, func(r Row) bool { return !slices.Contains(only, r.Name) }), nil
}

// Measure runs the rows, with a new process for each repetition and arm. It interleaves the rows,
// so that each one's repetitions are spread over the whole run. A wrong query result ends it with an
// error that wraps bench.ErrWrongAnswers or names the row.
func Measure(ctx context.Context, c Config) (*report.Report, error) {
	rows, err := selectRows(c.Only)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "kvcluster-bench-")
	if err != nil {
		return nil, fmt.Errorf("benchmark: %w", err)
	}
	defer os.RemoveAll(dir)
	m := indexRun{c: c, tape: filepath.Join(dir, "oplist")}
	list := oplist.Config{Copies: 4, Workers: 128, Capacity: 8192}
	requests := math.MaxInt
	if c.Trace == "" {
		requests = PublicRequests
	}
	if c.Quick {
		list, requests = oplist.Config{Copies: 1, Workers: 16, Capacity: 2048}, 2000
	}
	m.progress("building the op list %s", list)
	if m.want, err = WriteTape(c.Trace, requests, list, m.tape); err != nil {
		return nil, err
	}
	r := &report.Report{
		Time: time.Now().UTC().Truncate(time.Second), Host: report.ThisHost(), Trace: c.Trace, Generated: c.Trace == "",
		List: list.String(), Checksum: report.Hex(m.want.Checksum), Quick: c.Quick, Repeat: c.Repeat,
	}
	states := make([]*indexRow, len(rows))
	for i := range rows {
		spec := report.Row{Name: rows[i].Name, Title: rows[i].Title, Measures: rows[i].Measures}
		states[i] = &indexRow{rows[i], report.Series{Row: spec, Figures: map[string][]float64{}}}
	}
	for rep := range c.Repeat {
		for _, s := range states {
			if err := m.repetition(ctx, s, rep); err != nil {
				return nil, err
			}
		}
	}
	for _, s := range states {
		r.Rows = append(r.Rows, s.series.Report())
	}
	if c.ProfileDir != "" {
		for _, s := range states {
			if err := m.profile(ctx, s); err != nil {
				return nil, err
			}
		}
	}
	return r, nil
}

// indexRun is the state that all repetitions share.
type indexRun struct {
	c    Config
	tape string
	want Answers
}

func (m *indexRun) progress(format string, args ...any) {
	if m.c.Progress != nil {
		m.c.Progress(fmt.Sprintf(format, args...))
	}
}

// indexRow is a row and its repetitions so far.
type indexRow struct {
	Row
	series report.Series
}

func (s *indexRow) arms(quick bool) []string {
	switch {
	case quick && s.QuickArms != nil:
		return s.QuickArms
	case s.Arms == nil:
		return []string{""}
	}
	return s.Arms
}

// repetition measures all arms of a row once, in rotated order.
func (m *indexRun) repetition(ctx context.Context, s *indexRow, rep int) error {
	arms := s.arms(m.c.Quick)
	results := map[string]Result{}
	for j := range arms {
		arm := arms[(rep+j)%len(arms)]
		m.progress("%s %s: repetition %d of %d", s.Name, arm, rep+1, m.c.Repeat)
		res, err := m.do(ctx, s.Name, arm, "")
		if err != nil {
			return err
		}
		s.series.Inputs = res.Inputs
		if res.Invalid != "" {
			s.series.Invalid = append(s.series.Invalid, fmt.Sprintf("repetition %d %s: %s", rep+1, arm, res.Invalid))
			continue
		}
		results[arm] = res
	}
	if len(results) < len(arms) {
		return nil
	}
	figures := results[arms[0]].Figures
	if s.derive != nil {
		figures = s.derive(results)
	}
	for k, v := range figures {
		s.series.Figures[k] = append(s.series.Figures[k], v)
	}
	s.series.Repeat++
	return nil
}

func (m *indexRun) do(ctx context.Context, row, arm, profile string) (Result, error) {
	res, err := m.c.Spawn.Do(ctx, Job{Row: row, Arm: arm, Tape: m.tape, Trace: m.c.Trace, Quick: m.c.Quick, CPUProfile: profile})
	if err == nil && row == RowOplist {
		err = res.Check(m.want)
	}
	return res, err
}

// profile runs the row's first arm once more, under the profiler.
func (m *indexRun) profile(ctx context.Context, s *indexRow) error {
	if err := os.MkdirAll(m.c.ProfileDir, 0o755); err != nil {
		return fmt.Errorf("cpu profiles: %w", err)
	}
	arms := s.arms(m.c.Quick)
	m.progress("%s: profile", s.Name)
	_, err := m.do(ctx, s.Name, arms[0], filepath.Join(m.c.ProfileDir, s.Name+".pprof"))
	return err
}
