package releasebench

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

const (
	queriesRow = "queries"
	// maxBaselineWorkers keeps the sockets of three fleets within a limit of 20,000 files.
	maxBaselineWorkers = 4000
	maxQueriesWorkers  = 9000
	// rebalanceWait lets the leader react to the sampled workers' events. In an idle fleet, those make it move streams.
	rebalanceWait = 5 * time.Second
)

// queriesKinds are the kinds of modelsRow, and two states of a plain fleet.
var queriesKinds = append(slices.Clip(kinds), kind{name: "replaced", replaced: true}, kind{name: "own-blocks", ownFirstBlocks: true})

// promptTokens are the lengths of a prompt that ends within the system prompt, and of an agent's.
var promptTokens = []int{256, 14_000}

// measureQueries compares each fleet size with the smallest, and with the baseline. If lines fail, it adds the others.
func measureQueries(b *compare.Bench, m Models) {
	m.Nodes = sortedOr(m.Nodes, 3)
	if !b.Quick {
		m.Workers = sortedOr(m.Workers, 120, 2000, 6000)
		m.Window = cmp.Or(m.Window, 500*time.Millisecond)
	}
	m.setDefaults(b.Quick)
	if len(m.Kinds) == 0 {
		m.Kinds = []string{"full", "window", "replaced", "own-blocks"}
	}
	if len(m.Dialects) == 0 {
		m.Dialects = []string{routerClient, allJSON}
	}
	for _, k := range queriesKinds {
		for _, nodes := range m.Nodes {
			if slices.Contains(m.Kinds, k.name) {
				b.Attempt(fmt.Sprintf("%s on %d nodes", k.name, nodes), func(b *compare.Bench) { m.measureKind(b, k, nodes) })
			}
		}
	}
}

// measureKind keeps the smallest fleet loaded, so that its runs are interleaved with those of each larger one.
func (m *Models) measureKind(b *compare.Bench, k kind, nodes int) {
	var smallest *loaded
	for _, workers := range m.Workers {
		s := &subject{kind: k, size: size{nodes, workers}, wantsBaseline: b.Baseline != nil && workers <= maxBaselineWorkers}
		m.load(b, s)
		if s.ours == nil {
			return
		}
		for _, tokens := range promptTokens {
			clusters := present(s.ours, smallest, s.baseline)
			m.prepareQueries(b.Scenario, clusters, tokens)
			if nodes > 1 && !b.Quick {
				b.Each(len(clusters), len(clusters), func(i int) { clusters[i].Cluster.AwaitRest(rebalanceWait) })
				measureIdle(b.Scenario, m.Window, clusters)
			}
			for _, name := range append(dialectNames(), routerClient) {
				if slices.Contains(m.Dialects, name) {
					b.Part(fmt.Sprintf("%d workers, %s, %d tokens", workers, name, tokens), func(*bench.Scenario) { m.measureLine(b, s, smallest, name, tokens) })
				}
			}
		}
		if smallest == nil {
			smallest, s.ours = s.ours, nil
		}
		s.end()
	}
}

// measureLine adds one line. smallest is nil if the subject is the smallest fleet itself.
func (m *Models) measureLine(b *compare.Bench, s *subject, smallest *loaded, dialect string, tokens int) {
	clusters := present(s.ours, smallest, s.baseline)
	arms := bench.Map(clusters, func(l *loaded) *arm { return l.queryArm(dialect, m.Window, false) })
	interleave(b.Repeat, arms)
	bench.Check(errors.Join(bench.Map(arms, func(a *arm) error { return a.err })...))
	ours := arms[0].runs
	row := tableLine("queries: CPU of all nodes per query", "kind, dialect, tokens, nodes and workers", b.Repeat, s.name, dialect, tokens, s.nodes, s.workers)
	row.AddMeasure(report.Measure{Key: "cpu", Title: "CPU", Unit: "us"}, bench.Map(ours, func(r run) float64 { return r.cpu * 1e6 }))
	row.AddMeasure(report.Measure{Key: "rate", Title: "queries per core", MedianOnly: true}, bench.Map(ours, func(r run) float64 { return 1 / r.cpu }))
	row.AddMeasure(report.Measure{Key: "partial", Title: "partial", Unit: "%", MedianOnly: true}, bench.Map(ours, func(r run) float64 { return r.partial }))
	if smallest != nil {
		row.AddMeasure(report.Measure{Key: "growth", Title: fmt.Sprintf("over %d workers", m.Workers[0])}, cpuOver(ours, arms[1].runs))
	}
	if s.baseline != nil {
		row.AddMeasure(report.Measure{Key: "baseline.ratio", Title: "over baseline"}, cpuOver(ours, arms[len(arms)-1].runs))
	}
	b.Report.Add(row)
}
