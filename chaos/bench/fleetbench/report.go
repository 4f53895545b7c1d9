package fleetbench

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// The figures that are compared. CPU is the sum over the nodes.
const (
	fleetRegister    = "register_s"
	fleetRegisterCPU = "register_cpu_s"
	fleetIdleCPU     = "idle_cpu_ms_per_s"
	fleetMetricsCPU  = "metrics_cpu_ms"
	fleetDumpCPU     = "dump_cpu_s"
	fleetFailover    = "failover_s"
	fleetUnregister  = "unregister_s"

	addCPU        = "add_cpu_ms"
	quietQueryCPU = "churn_quiet_query_cpu_ms"
	churnQueryCPU = "churn_query_cpu_ms"
	proxyCPU      = "proxy_request_cpu_ms"
	arrivalCPU    = "arrival_cpu_ms"

	// These are the mean of a node, per worker of the whole fleet.
	rssPerWorker  = "memory_rss_kib_per_worker"
	livePerWorker = "memory_live_kib_per_worker"

	// This follows the name of a phase.
	cpuPerStream = "cpu_ms_per_stream"
)

// Report has one row per program, fleet size and kind of prompt: the program's rows, then the baseline's.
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
	Prompts  string                   `json:"prompts"`
	Figures  map[string]report.Spread `json:"figures"`
	// Blamed has what the cluster said against healthy nodes.
	Blamed []string `json:"blamed,omitempty"`
}

func (r *Row) arm() arm { return arm{baseline: r.Baseline, workers: r.Workers, prompts: r.Prompts} }

// Ratio is one headline figure.
type Ratio struct {
	Name  string  `json:"name"`
	Value float64 `json:"value"`
}

// newReport summarizes the repetitions of each arm.
func newReport(runs [][]*fleetRun) *Report {
	r := &Report{}
	for _, baseline := range []bool{false, true} {
		for _, repetitions := range runs {
			if repetitions[0].baseline == baseline {
				r.addRow(repetitions)
			}
		}
	}
	r.compare()
	return r
}

func (r *Report) addRow(repetitions []*fleetRun) {
	a := repetitions[0].arm
	row := Row{Baseline: a.baseline, Workers: a.workers, Prompts: a.prompts}
	var series report.Series
	for _, run := range repetitions {
		row.Blamed = append(row.Blamed, run.blamed...)
		for _, f := range run.figures {
			series.AddRuns(f.name, f.value)
			if !slices.Contains(r.figures, f.name) {
				r.figures = append(r.figures, f.name)
			}
		}
	}
	row.Figures = series.Spreads()
	r.Rows = append(r.Rows, row)
}

// Print writes the medians with their ranges, and the ratios.
func (r *Report) Print(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(t, "workers")
	for _, row := range r.Rows {
		fmt.Fprint(t, "\t", row.arm())
	}
	for _, name := range r.figures {
		fmt.Fprint(t, "\n", name)
		for _, row := range r.Rows {
			text := "-"
			if spread, ok := row.Figures[name]; ok {
				text = spread.Text("%.4g")
			}
			fmt.Fprint(t, "\t", text)
		}
	}
	fmt.Fprint(t, "\nblames of healthy nodes")
	for _, row := range r.Rows {
		fmt.Fprint(t, "\t", len(row.Blamed))
	}
	fmt.Fprint(t, "\n\n")
	for _, ratio := range r.Ratios {
		fmt.Fprintf(t, "%s\t%.3g\n", ratio.Name, ratio.Value)
	}
	return t.Flush()
}

// The figures that are compared between the largest and the smallest fleet, with the baseline, and between the
// kinds of prompt.
var (
	bySize    = []string{fleetRegisterCPU, fleetFailover, arrivalCPU, "kill_" + cpuPerStream, "join_" + cpuPerStream, addCPU, proxyCPU}
	byProgram = []string{fleetIdleCPU, fleetMetricsCPU, fleetDumpCPU, arrivalCPU, fleetFailover, rssPerWorker, livePerWorker}
	byPrompts = []string{fleetFailover, "return_rest_s", "stop_rest_s"}
)

// compare adds the ratios whose figures were measured. Only byPrompts uses another than the first kind of prompt.
func (r *Report) compare() {
	small := r.Rows[0]
	largest := r.Rows[len(r.Rows)-1].Workers
	large := r.row(arm{workers: largest, prompts: small.Prompts})
	baseline := r.row(arm{workers: largest, prompts: small.Prompts, baseline: true})
	own := r.row(arm{workers: largest, prompts: OwnPrompts})
	shared := r.row(arm{workers: largest, prompts: SharedPrompts})

	name := fmt.Sprintf("time to unregister %d workers, over time to register them", small.Workers)
	r.addRatio(name, small, fleetUnregister, small, fleetRegister)
	if largest > small.Workers {
		r.addRatios(bySize, large, small, fmt.Sprint(small.Workers))
	}
	r.addRatios(byProgram, large, baseline, "the baseline")
	r.addRatios(byPrompts, own, shared, "one system prompt")
	name = fmt.Sprintf("CPU of a query with %d workers while %d a second come or go, over a quiet fleet", largest, churnRate)
	r.addRatio(name, large, churnQueryCPU, large, quietQueryCPU)
}

// row returns a row without figures if the arm was not run.
func (r *Report) row(a arm) Row {
	if i := slices.IndexFunc(r.Rows, func(row Row) bool { return row.arm() == a }); i >= 0 {
		return r.Rows[i]
	}
	return Row{}
}

func (r *Report) addRatios(figures []string, row, base Row, baseName string) {
	for _, figure := range figures {
		r.addRatio(fmt.Sprintf("%s with %d workers, over %s", figure, row.Workers, baseName), row, figure, base, figure)
	}
}

func (r *Report) addRatio(name string, row Row, figure string, base Row, baseFigure string) {
	a, measured := row.Figures[figure]
	if b := base.Figures[baseFigure]; measured && b.Median != 0 {
		r.Ratios = append(r.Ratios, Ratio{name, a.Median / b.Median})
	}
}
