// Package compare measures rows in interleaved repetitions: kvcluster alone, or beside another program. Each of those
// is an arm, which arms.go starts through the driver.
package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// Config configures a comparison.
type Config struct {
	Ours     []string // starts kvcluster: the words before "serve"
	Baseline []string // starts another kvcluster; nil = none
	Harness  string   // the program kvbench, which plays the floor and the index alone
	Python   string   // an interpreter that has Dynamo's indexer
	Chain    string   // the program built from chaos/oplist/chain
	Trace    string   // empty = generated
	Sessions string   // a file of coding sessions; empty = generated
	Only     []string // names of rows; empty = all that can run
	Arms     []string // names of arms in the served rows; empty = all that can run
	Repeat   int
	Quick    bool // small inputs and short waits
	FleetLoad
	// OwnFirstBlocks begins every prompt with its own block, instead of one system prompt.
	OwnFirstBlocks bool
}

// FleetLoad sizes the rows that play a fleet in real time. Zero values select the defaults.
type FleetLoad struct {
	Workers int
	Rate    float64       // requests per second of one worker
	Queries float64       // per second
	Window  time.Duration // of one measurement
}

// Size returns full, or quick in the short form.
func (c *Config) Size(full, quick int) int {
	if c.Quick {
		return quick
	}
	return full
}

// Fleet returns the fleet of the ingest rows. It has the reference fleet's workers and mean length of a prompt.
func (c *Config) Fleet() pacedfleet.Config {
	return pacedfleet.Config{
		Workers:        cmp.Or(c.Workers, c.Size(2000, 24)),
		PromptBlocks:   c.Size(850, 64),
		Capacity:       c.Size(8192, 256),
		OwnFirstBlocks: c.OwnFirstBlocks,
	}
}

// Row is one comparison. Prepare builds the inputs, and what the repetitions share.
type Row struct {
	report.Row
	Arms []string
	// Peer, if set, is the arm over whose figures those of the others get ratios, named "ARM.KEY.ratio".
	Peer    string
	Prepare func(*Bench) Repetition
}

// Repetition measures the arms in the given order. It returns figures named "ARM.KEY".
type Repetition func(s *bench.Scenario, arms []string) report.Figures

// EachArm returns a repetition that measures one arm after another, each in a scenario of its own.
func EachArm(measure func(s *bench.Scenario, arm string) report.Figures) Repetition {
	return func(s *bench.Scenario, arms []string) report.Figures {
		all := report.Figures{}
		for _, arm := range arms {
			s.Part(arm, func(s *bench.Scenario) {
				for key, v := range measure(s, arm) {
					all[arm+"."+key] = v
				}
			})
		}
		return all
	}
}

// Measures returns three measures: a figure of an arm, that of the peer, and their ratio, which has
// the target.
func Measures(arm, peer, key, title, unit string, higherIsBetter bool, must, aim float64) []report.Measure {
	return []report.Measure{
		{Key: arm + "." + key, Title: title + ", " + arm, Unit: unit},
		{Key: peer + "." + key, Title: title + ", " + peer, Unit: unit},
		{Key: arm + "." + key + ".ratio", Title: title + ", " + arm + " over " + peer, Unit: "x", HigherIsBetter: higherIsBetter, AtLeast: must, Aim: aim},
	}
}

// Bench is the scenario of one row, or of the whole comparison. Rows run one at a time.
type Bench struct {
	*bench.Scenario
	*Config
	Report *report.Report
	Inputs string // of the row
	failed *error
}

// Run returns a report of the given name, with the rows that measure has added. If some fail, it has the others.
func (c Config) Run(ctx context.Context, name string, measure func(*Bench)) (*report.Report, error) {
	err := errors.Join(bench.Within("--repeat", 1, math.MaxInt32, c.Repeat), bench.Within("the number of workers", 0, 10_000, c.Workers),
		bench.Within("requests per second and worker", 0, 100, c.Rate), bench.Within("queries per second", 0, 100_000, c.Queries),
		bench.Within("the window", 0, 24*time.Hour, c.Window))
	if err != nil {
		return nil, err
	}
	result := report.New(name, c.Trace, c.Quick, c.Repeat)
	var failed error
	err = bench.Run(ctx, func(s *bench.Scenario) { measure(&Bench{Scenario: s, Config: &c, Report: result, failed: &failed}) })
	return result, errors.Join(failed, err)
}

// Attempt plays a part whose failure does not end the comparison.
func (b *Bench) Attempt(name string, play func(*Bench)) {
	bench.Check(b.Err())
	b.Failed(bench.Try(func() {
		b.Part(name, func(s *bench.Scenario) {
			part := *b
			part.Scenario = s
			play(&part)
		})
	}))
}

// Failed makes the comparison fail at its end, unless err is nil.
func (b *Bench) Failed(err error) { *b.failed = errors.Join(*b.failed, err) }

// Names returns the names of rows.
func Names(rows []Row) []string { return bench.Map(rows, func(r Row) string { return r.Name }) }

// Measure adds the rows that Config.Only selects. Every repetition starts with the next arm.
func (b *Bench) Measure(rows []Row) {
	for _, row := range rows {
		if bench.Selects(b.Only, row.Name) {
			b.Attempt(row.Name, row.measure)
		}
	}
}

func (row Row) measure(b *Bench) {
	repetition, series := row.Prepare(b), report.Series{Row: row.Row}
	for i := range b.Repeat {
		first := i % len(row.Arms)
		b.Part(fmt.Sprintf("repetition %d of %d", i+1, b.Repeat), func(s *bench.Scenario) {
			series.Add(withRatios(repetition(s, slices.Concat(row.Arms[first:], row.Arms[:first])), row.Peer))
		})
	}
	series.Inputs = b.Inputs
	b.Report.Add(series)
}

// withRatios adds the ratios of one repetition's figures to the peer's.
func withRatios(figures report.Figures, peer string) report.Figures {
	for name, v := range maps.Clone(figures) {
		if arm, key, _ := strings.Cut(name, "."); arm != peer && figures[peer+"."+key] != 0 {
			figures[name+".ratio"] = v / figures[peer+"."+key]
		}
	}
	return figures
}
