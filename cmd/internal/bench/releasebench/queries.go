package releasebench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

const (
	queriesRow = "queries"
	// maxBaselineWorkers keeps the sockets of three fleets within a limit of 20,000 files.
	maxBaselineWorkers = 4000
	maxQueriesWorkers  = 9000
)

// queriesKinds are the kinds of modelsRow, and two states of a plain fleet.
var queriesKinds = append(slices.Clip(kinds), kind{name: "replaced", replaced: true}, kind{name: "own-blocks", ownFirstBlocks: true})

// queriesDialects are those of modelsRow, and the routers' client.
var queriesDialects = append(slices.Clip(dialects), dialect{name: routerClient})

// promptTokens are the lengths of a prompt that ends within the system prompt, and of an agent's.
var promptTokens = []int{256, 14_000}

// queriesBench measures queriesRow.
type queriesBench struct {
	modelsBench
	rows []report.RowReport
}

// measureQueries compares each fleet size with the smallest, and with the baseline. If lines fail, it returns the others.
func measureQueries(ctx context.Context, b *compare.Bench, m Models) (_ []report.RowReport, failed error) {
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
	g := &queriesBench{modelsBench: modelsBench{Bench: b, models: m}}
	for _, k := range queriesKinds {
		for _, nodes := range m.Nodes {
			if slices.Contains(m.Kinds, k.name) && ctx.Err() == nil {
				failed = errors.Join(failed, g.measureKind(ctx, k, nodes))
			}
		}
	}
	return g.rows, failed
}

// measureKind keeps the smallest fleet loaded, so that its runs are interleaved with those of each larger one.
func (g *queriesBench) measureKind(ctx context.Context, k kind, nodes int) error {
	var smallest *loaded
	defer func() { smallest.close() }()
	for _, workers := range g.models.Workers {
		s := subject{kind: k, size: size{nodes, workers}}
		err := g.loadSubject(ctx, &s)
		if err == nil {
			err = g.measureFleet(ctx, s, smallest)
		}
		s.baseline.close()
		if smallest == nil {
			smallest = s.ours
		} else {
			s.ours.close()
		}
		if err != nil {
			return fmt.Errorf("%s, %v: %w", k.name, s.size, err)
		}
	}
	return nil
}

func (g *queriesBench) loadSubject(ctx context.Context, s *subject) error {
	g.Stage(fmt.Sprintf("%s, %v: load", s.name, s.size))
	var loading errgroup.Group
	start := func(into **loaded, arm string) {
		loading.Go(func() (err error) {
			quiet := *g.Bench // concurrent loads would overwrite each other's progress
			quiet.Progress = nil
			*into, err = load(ctx, &quiet, arm, s.nodes, g.models.fleet(s.kind, s.workers))
			if err == nil && s.replaced {
				err = (*into).ReplaceHalf(ctx)
			}
			return err
		})
	}
	start(&s.ours, compare.ArmOne)
	if g.Baseline != nil && s.workers <= maxBaselineWorkers {
		start(&s.baseline, compare.ArmRelease)
	}
	return loading.Wait()
}

// measureFleet adds the lines of one fleet. smallest is nil if it is the smallest itself.
func (g *queriesBench) measureFleet(ctx context.Context, s subject, smallest *loaded) error {
	g.Stage(fmt.Sprintf("%s, %v: measure", s.name, s.size))
	clusters := slices.DeleteFunc([]*loaded{s.ours, smallest, s.baseline}, func(l *loaded) bool { return l == nil })
	for _, tokens := range promptTokens {
		for _, l := range clusters {
			if err := l.prepareQueries(ctx, tokens); err != nil {
				return err
			}
		}
		if err := measureIdle(ctx, g.models.Window, clusters...); err != nil {
			return err
		}
		for _, d := range queriesDialects {
			if !slices.Contains(g.models.Dialects, d.name) {
				continue
			}
			runs, err := g.measureLine(ctx, clusters, d.name)
			if err != nil {
				return fmt.Errorf("%s, %d tokens: %w", d.name, tokens, err)
			}
			g.addRow(s, d.name, tokens, runs[s.ours], runs[smallest], runs[s.baseline])
		}
	}
	return nil
}

func (g *queriesBench) measureLine(ctx context.Context, clusters []*loaded, name string) (_ map[*loaded][]run, failed error) {
	var arms []*arm
	for _, l := range clusters {
		if name != routerClient {
			arms = append(arms, g.queryArm(ctx, l, name, false))
			continue
		}
		r, err := l.router()
		if err != nil {
			return nil, err
		}
		defer r.client.Close()
		measure := func() (run, error) { return r.run(ctx, g.models.Window) }
		_, err = measure() // the client learns the nodes, the block size and the rank table
		arms = append(arms, &arm{measure: measure, err: err})
	}
	g.interleave(arms)
	runs := map[*loaded][]run{}
	for i, a := range arms {
		runs[clusters[i]] = a.runs
		failed = errors.Join(failed, a.err)
	}
	return runs, failed
}

// addRow adds a line. smallest and baseline may be nil.
func (g *queriesBench) addRow(s subject, dialect string, tokens int, ours, smallest, baseline []run) {
	series := report.Series{
		Row: report.Row{
			Name:  fmt.Sprintf("%s/%s/%d/%d/%d", s.name, dialect, tokens, s.nodes, s.workers),
			Title: fmt.Sprintf("%s\t%s\t%d\t%d\t%d", s.name, dialect, tokens, s.nodes, s.workers),
			Table: "queries: CPU of all nodes per query",
		},
		Inputs:  "kind, dialect, tokens, nodes and workers",
		Repeat:  g.Repeat,
		Figures: map[string][]float64{},
	}
	add := func(measure report.Measure, runs []run, figure func(i int) float64) {
		series.Row.Measures = append(series.Row.Measures, measure)
		for i := range runs {
			series.Figures[measure.Key] = append(series.Figures[measure.Key], figure(i))
		}
	}
	over := func(other []run) func(int) float64 {
		return func(i int) float64 { return float64(ours[i].cpu) / float64(max(1, other[i].cpu)) }
	}
	add(report.Measure{Key: "cpu", Title: "CPU", Unit: "us"}, ours, func(i int) float64 { return ours[i].cpu.Seconds() * 1e6 })
	add(report.Measure{Key: "rate", Title: "queries per core", MedianOnly: true}, ours, func(i int) float64 { return 1 / ours[i].cpu.Seconds() })
	add(report.Measure{Key: "partial", Title: "partial", Unit: "%", MedianOnly: true}, ours, func(i int) float64 { return ours[i].partial })
	if smallest != nil {
		add(report.Measure{Key: "growth", Title: fmt.Sprintf("over %d workers", g.models.Workers[0])}, smallest, over(smallest))
	}
	if baseline != nil {
		add(report.Measure{Key: "baseline.ratio", Title: "over baseline"}, baseline, over(baseline))
	}
	g.rows = append(g.rows, series.Report())
}
