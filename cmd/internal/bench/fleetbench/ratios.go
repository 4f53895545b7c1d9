package fleetbench

import (
	"fmt"
	"slices"
)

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
