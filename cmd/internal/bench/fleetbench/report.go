package fleetbench

import (
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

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

	addCPU        = "add_cpu_ms"
	quietQueryCPU = "churn_quiet_query_cpu_ms"
	churnQueryCPU = "churn_query_cpu_ms"
	proxyCPU      = "proxy_request_cpu_ms"

	// These are the mean of a node, per worker of the whole fleet.
	rssPerWorker   = "memory_rss_kib_per_worker"
	livePerWorker  = "memory_live_kib_per_worker"
	filesPerWorker = "memory_descriptors_per_worker"

	// These follow the name of a phase.
	cpuPerStream    = "cpu_ms_per_stream"
	unmarkedPercent = "unmarked_percent"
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
	row := Row{Baseline: a.baseline, Workers: a.workers, Prompts: a.prompts, Figures: map[string]report.Spread{}}
	values := map[string][]float64{}
	for _, run := range repetitions {
		row.Blamed = append(row.Blamed, run.blamed...)
		for _, f := range run.figures {
			values[f.name] = append(values[f.name], f.value)
			if !slices.Contains(r.figures, f.name) {
				r.figures = append(r.figures, f.name)
			}
		}
	}
	for name, runs := range values {
		row.Figures[name] = report.NewSpread(runs)
	}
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
