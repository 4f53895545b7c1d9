package loadbench

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Result is that of one run.
type Result struct {
	Name    string      `json:"name"`
	Time    time.Time   `json:"time"`
	Host    report.Host `json:"host"` // of the generator
	Config  Config      `json:"config"`
	Nodes   []string    `json:"nodes"`
	Version string      `json:"version"` // of the first node

	OtherWorkers int `json:"other_workers"`
	OtherRuns    int `json:"other_runs"`

	Held    *Step   `json:"held"`  // the latest step that held; nil if none did
	Limit   *Limit  `json:"limit"` // nil if none was met
	Checked int     `json:"exact_scores"`
	Wrong   int     `json:"wrong_scores"` // without a mark
	Steps   []*Step `json:"steps"`

	timeline driver.Timeline
}

// Step is some seconds of one load.
type Step struct {
	Factor float64 `json:"factor"` // over the given load
	Load
	Seconds        float64 `json:"seconds"`
	Sent           Load    `json:"sent"`           // less than Load if the generator fell behind
	Complete       float64 `json:"complete_share"` // of the queries that were due
	P50Ms          float64 `json:"p50_ms"`         // 0 if no query of the step has ended, as is P99Ms
	P99Ms          float64 `json:"p99_ms"`
	Mbit           float64 `json:"event_mbit_per_second"`
	Operations     float64 `json:"block_operations_per_second"`
	GeneratorCores float64 `json:"generator_cores"`
	// NodeLoads are the nodes' own reports at the end, which cover 10 s.
	NodeLoads map[string]*api.NodeLoad `json:"node_loads"`
	Limit     *Limit                   `json:"limit,omitempty"` // nil if the load held

	from float64 // in the timeline
}

func (s *Step) describe(phase driver.Timeline, batchesPerRequest int) {
	d := phase.Demand()
	s.from = phase[0].From
	s.Seconds = phase.Seconds()
	batches := report.Sum(bench.Map(phase, func(s driver.Sample) int { return s.Batches }))
	s.Sent.Requests = float64(batches) / float64(batchesPerRequest) / s.Seconds
	s.Sent.Queries = float64(d.Total()) / s.Seconds
	s.Complete = d.Share(d.Complete)
	if s.Sent.Queries < driver.MinPace*s.Queries {
		s.Complete *= s.Sent.Queries / s.Queries
	}
	s.Mbit = phase.Mbit()
	s.Operations = phase.Mean(func(s driver.Sample) float64 { return s.Operations })
	s.GeneratorCores = phase.FleetCores()
	s.NodeLoads = map[string]*api.NodeLoad{}
	for _, n := range phase.Last().Nodes {
		if n.Load != nil {
			s.NodeLoads[n.Name] = n.Load
		}
	}
}

func (l Load) String() string {
	return fmt.Sprintf("%.6g requests/s and %.0f queries/s", math.Round(10*l.Requests)/10, l.Queries)
}

// String returns a line of the progress.
func (s *Step) String() string {
	verdict := "held"
	if s.Limit != nil {
		verdict = "failed (" + s.Limit.Kind + ")"
	}
	text := fmt.Sprintf("%v %s: %.1f %% complete", s.Load, verdict, 100*s.Complete)
	if s.P99Ms > 0 {
		text += fmt.Sprintf(", p99 %.1f ms", s.P99Ms)
	}
	return text
}

// Chart returns the timeline as an SVG image, or nil if no step was played.
func (r *Result) Chart() []byte {
	if len(r.Steps) == 0 {
		return nil
	}
	title := "No load held"
	if r.Held != nil {
		title = r.Held.Load.String() + " held"
		r.timeline[slices.IndexFunc(r.timeline, func(s driver.Sample) bool { return s.From == r.Held.from })].Event = "held"
	}
	return r.timeline.Chart(fmt.Sprintf("%s, with %d workers", title, r.Config.Workers))
}

// Print writes the steps by load, and then the conclusion.
func (r *Result) Print(w io.Writer) error {
	var b strings.Builder
	r.printSteps(&b)
	line := func(label, format string, args ...any) {
		fmt.Fprintf(&b, "%-8s %s\n", label, fmt.Sprintf(format, args...))
	}
	c := r.Config
	line("Cluster", "%s, version %s", client.Printable(strings.Join(r.Nodes, ", ")), client.Printable(r.Version))
	line("Fleet", "%d workers with %d cached tokens in blocks of %d; prompts of %d tokens; client %s", c.Workers, c.CacheTokens, c.BlockSize, c.PromptTokens, c.Client)
	if r.OtherRuns+r.OtherWorkers > 0 {
		line("Shared", "other runs: %d, other workers: %d; their load comes on top", r.OtherRuns, r.OtherWorkers)
	}
	line("Scores", "%d exact, %d wrong without a mark", r.Checked, r.Wrong)
	if h := r.Held; h == nil {
		line("Held", "no load")
	} else {
		line("Held", "%v for %.0f s (the given load × %.2f)", h.Load, h.Seconds, h.Factor)
		line("", "events: %.1f Mbit/s, %.0f block operations/s; queries: p50 %.1f ms, p99 %.1f ms", h.Mbit, h.Operations, h.P50Ms, h.P99Ms)
	}
	if len(r.Steps) > 0 {
		s := cmp.Or(r.Held, r.Steps[len(r.Steps)-1])
		line("Nodes", "at the %v that were sent", s.Sent)
		for _, name := range r.Nodes {
			line("", "%s: %s", client.Printable(name), describeNode(s.NodeLoads[name]))
		}
	}
	if r.Limit != nil {
		line("Limit", "%s: %s", r.Limit.Kind, r.Limit.Text)
		for _, problem := range r.Limit.Problems {
			line("", "status: %s", problem)
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// describeNode gives what a node has used, in the units in which it is sized.
func describeNode(l *api.NodeLoad) string {
	const gib = 1 << 30
	if l == nil {
		return "no report; is it down?"
	}
	return fmt.Sprintf("%.2f of %.3g cores, busiest thread %.0f %%; %.2f of %.2f GiB, %.0f %% full",
		l.CPU*l.Cores, l.Cores, 100*max(l.Loop, l.Lane), float64(l.MemoryNeeded)/gib, float64(l.MemoryBudget)/gib, 100*l.MemoryFill)
}

func (r *Result) printSteps(b *strings.Builder) {
	const barWidth = 30
	steps := slices.SortedStableFunc(slices.Values(r.Steps), func(a, b *Step) int { return cmp.Compare(a.Factor, b.Factor) })
	if len(steps) == 0 {
		return
	}
	fmt.Fprintln(b, "REQUESTS/S  QUERIES/S  SECONDS   P99 MS  COMPLETE  LIMIT      COMPLETE RESPONSES/S")
	for _, s := range steps {
		bar := strings.Repeat("█", int(math.Ceil(barWidth*s.Complete*s.Queries/steps[len(steps)-1].Queries)))
		limit := cmp.Or(s.Limit, &Limit{Kind: "-"})
		p99 := "-"
		if s.P99Ms > 0 {
			p99 = fmt.Sprintf("%.1f", s.P99Ms)
		}
		fmt.Fprintf(b, "%10.1f %10.0f %8.0f %8s %7.1f %%  %-10s %s\n", s.Requests, s.Queries, s.Seconds, p99, 100*s.Complete, limit.Kind, bar)
	}
	fmt.Fprintln(b)
}
