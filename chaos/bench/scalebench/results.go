package scalebench

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// maxLate is how much longer than planned a window may take, before its load counts as too low.
const maxLate = 200 * time.Millisecond

// result is the windows of one arm in one row.
type result struct {
	shape
	windows    []window
	memory     float64 // anonymous bytes of all nodes, after the last window
	imbalance  float64 // the most blocks of one node, over the mean
	repeats    int     // the windows that were left out
	mapChanged bool    // the shard map changed in a window that was not left out
}

func (r result) each(figure func(window) float64) []float64 { return bench.Map(r.windows, figure) }

func (r result) coresOf(node int) []float64 {
	return r.each(func(w window) float64 { return w.cores[node] })
}

func (r result) allCores() []float64 {
	return r.each(func(w window) float64 { return report.Sum(w.cores) })
}

// busiest returns the cores, in each window, of the node that has used the most in all of them.
func (r result) busiest() []float64 {
	totals := make([]float64, r.nodes)
	for node := range totals {
		totals[node] = report.Sum(r.coresOf(node))
	}
	return r.coresOf(slices.Index(totals, slices.Max(totals)))
}

// addTo adds the arm's own figures to a row.
func (r result) addTo(s *report.Series) {
	add := func(key, title, unit string, runs ...float64) {
		s.AddMeasure(report.Measure{Key: r.key(key), Title: fmt.Sprintf("%v: %s", r.shape, title), Unit: unit}, runs)
	}
	add("cores", "all nodes", "cores", r.allCores()...)
	if r.nodes > 1 {
		add("busiest", "the busiest node", "cores", r.busiest()...)
		add("first", "the first node, which usually leads", "cores", r.coresOf(0)...)
		add("imbalance", "blocks of the fullest node over the mean", "x", r.imbalance)
		add("rpcs", "RPCs per query", "", r.each(func(w window) float64 { return w.rpcs / w.queries })...)
		add("allRPCs", "the same, with those for any purpose", "", r.each(func(w window) float64 { return w.allRPCs / w.queries })...)
		add("tops", "tops used per query", "", r.each(func(w window) float64 { return w.topsUsed / w.queries })...)
		add("topMemory", "memory of all tops", "MiB", r.each(func(w window) float64 { return w.topBytes / (1 << 20) })...)
	}
	add("incomplete", "marked or failed queries, all windows", "", report.Sum(r.each(func(w window) float64 { return w.incomplete })))
	add("repeats", "windows left out for moves or a late fleet", "", float64(r.repeats))
	add("memory", "anonymous memory of all nodes", "MiB", r.memory/(1<<20))
	if r.mapChanged {
		s.Invalid = append(s.Invalid, fmt.Sprintf("the shard map of %v nodes was changing during the windows", r.shape))
	}
	if slices.ContainsFunc(r.windows, func(w window) bool { return w.late > maxLate }) {
		s.Invalid = append(s.Invalid, fmt.Sprintf("the fleet of %v nodes fell behind; use an idle machine, or raise --slow", r.shape))
	}
}

func (s shape) key(figure string) string {
	if s.slow == 1 {
		return fmt.Sprintf("real%d.%s", s.nodes, figure)
	}
	return fmt.Sprintf("slowed%d.%s", s.nodes, figure)
}

// addRatio adds the ratio of each pair of windows, and that of all windows together.
func addRatio(s *report.Series, key, title string, a, b []float64) {
	pairs := make([]float64, len(a))
	for i := range pairs {
		pairs[i] = a[i] / b[i]
	}
	s.AddMeasure(report.Measure{Key: key, Title: title, Unit: "x", HigherIsBetter: true}, pairs)
	s.AddMeasure(report.Measure{Key: key + ".all", Title: "the same, all windows", Unit: "x", HigherIsBetter: true}, []float64{report.Sum(a) / report.Sum(b)})
}

// addGrowth compares the busiest node of the first size with that of each other.
func addGrowth(s *report.Series, results []result) {
	first := results[0]
	for _, r := range results[1:] {
		addRatio(s, r.key("factor"), fmt.Sprintf("CPU of the busiest node, %d over %d", first.nodes, r.nodes), first.busiest(), r.busiest())
	}
}

// addCheck compares slowed nodes with the real ones that precede them.
func addCheck(s *report.Series, results []result) {
	for pair := range slices.Chunk(results, 2) {
		actual, slowed := pair[0], pair[1]
		addRatio(s, slowed.key("error"), fmt.Sprintf("CPU of all nodes, %v over %v", slowed.shape, actual.shape), slowed.allCores(), actual.allCores())
	}
}
