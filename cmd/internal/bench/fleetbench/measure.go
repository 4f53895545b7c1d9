package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// Config describes the benchmark of fleet management on three nodes.
type Config struct {
	Program  string // the kvcluster binary to measure
	Baseline string // another one to interleave with; "" = none
	Workers  []int  // fleet sizes, ascending
	Repeat   int
	// Arrivals, if not 0, replaces the usual phases: that many workers arrive through kvcluster dynamo.
	Arrivals int
	// Quiet is the pause between the last event and the idle measurement, which lasts Idle.
	Quiet, Idle time.Duration
	Progress    func(string) // nil = none
}

// Validate reports the first unusable value.
func (c *Config) Validate() error {
	switch {
	case len(c.Workers) == 0 || c.Workers[0] < 1 || !slices.IsSorted(c.Workers):
		return fmt.Errorf("workers %v: expected positive fleet sizes in ascending order", c.Workers)
	case c.Repeat < 1:
		return fmt.Errorf("%d repetitions: expected at least 1", c.Repeat)
	case c.Arrivals < 0:
		return fmt.Errorf("%d arrivals: expected 0 or more", c.Arrivals)
	case c.Quiet < 0 || c.Idle <= 0:
		return fmt.Errorf("quiet time %v and idle time %v: expected positive durations", c.Quiet, c.Idle)
	}
	return nil
}

// The figures of a fleet run. CPU is the sum over the nodes.
const (
	fleetRegister      = "register_s"
	fleetRegisterCPU   = "register_cpu_s"
	fleetIdleCPU       = "idle_cpu_ms_per_s"
	fleetMetricsCPU    = "metrics_cpu_ms"
	fleetDumpCPU       = "dump_cpu_s"
	fleetFailover      = "failover_s"
	fleetFailoverCPU   = "failover_cpu_s"
	fleetUnregister    = "unregister_s"
	fleetUnregisterCPU = "unregister_cpu_s"
	fleetFiles         = "descriptors"
	fleetRSS           = "rss_mib"
)

var fleetFigures = []string{
	fleetRegister, fleetRegisterCPU, fleetIdleCPU, fleetMetricsCPU, fleetDumpCPU,
	fleetFailover, fleetFailoverCPU, fleetUnregister, fleetUnregisterCPU, fleetFiles, fleetRSS,
}

// Report has one row per program and fleet size: the program's rows, then the baseline's.
type Report struct {
	Rows []Row `json:"rows"`
	// Ratios compare medians.
	Ratios []Ratio `json:"ratios"`

	figures []string // in the order of printing
}

// Row summarizes the runs of one program at one fleet size.
type Row struct {
	Baseline bool                     `json:"baseline"`
	Workers  int                      `json:"workers"`
	Figures  map[string]report.Spread `json:"figures"`
}

// Ratio is one headline figure.
type Ratio struct {
	Name  string  `json:"name"`
	Value float64 `json:"value"`
}

// Measure runs every size with fresh processes, in interleaved repetitions.
func Measure(ctx context.Context, c Config) (_ *Report, err error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	r, publishers := &Report{figures: fleetFigures}, slices.Max(c.Workers)
	if c.Arrivals > 0 {
		r.figures, publishers = arrivalFigures, 0
	}
	engines, err := openFleetEngines(publishers)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, engines.Close()) }()
	programs := []string{c.Program}
	if c.Baseline != "" {
		programs = append(programs, c.Baseline)
	}
	runs := make([][]map[string]float64, len(programs)*len(c.Workers))
	for _, arm := range compare.Interleave(c.Repeat, len(runs)) {
		p, size := arm%len(programs), arm/len(programs) // the programs of one size run back to back
		workers := c.Workers[size]
		run := fleetRun{cfg: &c, program: programs[p], engines: engines, workers: workers}
		if err := run.measure(ctx); err != nil {
			return nil, fmt.Errorf("%s with %d workers: %w", programs[p], workers, err)
		}
		runs[p*len(c.Workers)+size] = append(runs[p*len(c.Workers)+size], run.figures)
	}
	for i, repetitions := range runs {
		row := Row{Baseline: i >= len(c.Workers), Workers: c.Workers[i%len(c.Workers)], Figures: map[string]report.Spread{}}
		for _, name := range r.figures {
			row.Figures[name] = report.SpreadOf(repetitions, func(f *map[string]float64) float64 { return (*f)[name] })
		}
		r.Rows = append(r.Rows, row)
	}
	r.compare(len(c.Workers))
	return r, nil
}

func (r *Report) compare(sizes int) {
	small, large := r.Rows[0], r.Rows[sizes-1]
	add := func(name string, a, b report.Spread) {
		if b.Median != 0 { // it was measured
			r.Ratios = append(r.Ratios, Ratio{name, a.Median / b.Median})
		}
	}
	add(fmt.Sprintf("time to unregister %d workers, over time to register them", small.Workers), small.Figures[fleetUnregister], small.Figures[fleetRegister])
	for _, name := range []string{fleetRegisterCPU, fleetFailover, arrivalCPU} {
		if sizes > 1 {
			add(fmt.Sprintf("%s with %d workers, over %d", name, large.Workers, small.Workers), large.Figures[name], small.Figures[name])
		}
	}
	for _, name := range []string{fleetIdleCPU, fleetMetricsCPU, fleetDumpCPU, arrivalCPU} {
		if base := r.Rows[len(r.Rows)-1]; base.Baseline {
			add(fmt.Sprintf("%s with %d workers, over the baseline", name, large.Workers), large.Figures[name], base.Figures[name])
		}
	}
}

// Print writes the medians with their ranges, and the ratios.
func (r *Report) Print(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(t, "workers")
	for _, row := range r.Rows {
		if fmt.Fprint(t, "\t", row.Workers); row.Baseline {
			fmt.Fprint(t, ", baseline")
		}
	}
	for _, name := range r.figures {
		fmt.Fprint(t, "\n", name)
		for _, row := range r.Rows {
			fmt.Fprint(t, "\t", row.Figures[name].Text("%.4g"))
		}
	}
	fmt.Fprint(t, "\n\n")
	for _, ratio := range r.Ratios {
		fmt.Fprintf(t, "%s\t%.3g\n", ratio.Name, ratio.Value)
	}
	return t.Flush()
}
