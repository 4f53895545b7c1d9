package releasebench

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

// Small fleets of several kinds load together, because a cluster waits about 10 s before it stripes.
const maxLoadedKinds, maxLoadedWorkers = 5, 2000

// maxOverBaseline limits the CPU of a query with no worker in doubt, and with all, by kind.
var maxOverBaseline = map[string]float64{"full": 1.05, "doubts": 1.15}

// size is that of a cluster and its fleet.
type size struct{ nodes, workers int }

func (s size) String() string { return fmt.Sprintf("%d workers on %d nodes", s.workers, s.nodes) }

// line has the runs of one kind, dialect and size. Runs with the same index belong to one repetition.
type line struct {
	kind, dialect string
	size
	plain, ours []run
	baseline    *arm // nil = none
}

// modelsBench measures modelsRow.
type modelsBench struct {
	Models
	lines []line
}

// measureModels adds the lines of queries, and then those of events. If some fail, it adds the others.
func measureModels(b *compare.Bench, models Models) {
	m := &modelsBench{Models: models}
	m.setDefaults(b.Quick)
	defer m.addTables(b)
	for _, nodes := range m.Nodes {
		for _, workers := range m.Workers {
			at := size{nodes, workers}
			b.Attempt(at.String(), func(b *compare.Bench) { m.measureSize(b, at) })
		}
	}
}

func (m *modelsBench) measureSize(b *compare.Bench, at size) {
	reference := &subject{kind: kinds[0], size: at}
	unloaded := []*subject{reference}
	for group := range slices.Chunk(m.kinds(), max(1, min(maxLoadedKinds, maxLoadedWorkers/at.workers))) {
		subjects := bench.Map(group, func(k kind) *subject { return &subject{kind: k, size: at, wantsBaseline: b.Baseline != nil} })
		m.load(b, append(unloaded, subjects...)...)
		unloaded = nil
		if reference.ours == nil {
			return
		}
		for _, s := range subjects {
			if s.ours != nil {
				b.Attempt(s.name, func(b *compare.Bench) { m.measureSubject(b, s, reference.ours) })
			}
			s.end()
		}
	}
}

func (m *modelsBench) measureSubject(b *compare.Bench, s *subject, reference *loaded) {
	clusters := present(reference, s.ours, s.baseline)
	measureIdle(b.Scenario, m.Window, clusters)
	if m.selects(s.kind, events) {
		arms := bench.Map(clusters, func(l *loaded) *arm { return &arm{measure: l.runEvents} })
		interleave(b.Repeat, arms)
		bench.Check(errors.Join(arms[0].err, arms[1].err))
		m.lines = append(m.lines, line{kind: s.name, dialect: events, size: s.size, plain: arms[0].runs, ours: arms[1].runs, baseline: append(arms, nil)[2]})
	}
	m.prepareQueries(b.Scenario, clusters, 0)
	var all []*arm
	plain, ours, baseline := map[string]*arm{}, map[string]*arm{}, map[string]*arm{}
	add := func(to map[string]*arm, l *loaded, name string) {
		if l != nil && to[name] == nil {
			to[name] = l.queryArm(name, m.Window, l == s.baseline)
			all = append(all, to[name])
		}
	}
	selected := slices.DeleteFunc(slices.Clone(dialects), func(d dialect) bool { return !m.selects(s.kind, d.name) })
	for _, d := range selected {
		if d.plain == allJSON {
			add(plain, reference, top) // for plainRuns
		}
		add(plain, reference, d.plain)
		add(ours, s.ours, d.name)
		add(baseline, s.baseline, d.name)
	}
	interleave(b.Repeat, all)
	for name, a := range plain {
		bench.Require(a.err == nil, bench.ErrCluster, "the reference, %s: %w", name, a.err)
	}
	for _, d := range selected {
		if a := ours[d.name]; a.err != nil {
			b.Failed(fmt.Errorf("%s, %v: %s: %w", s.name, s.size, d.name, a.err))
		} else {
			m.lines = append(m.lines, line{s.name, d.name, s.size, plainRuns(plain, d.plain, a.runs), a.runs, baseline[d.name]})
		}
	}
}

// plainRuns returns the reference's runs in a dialect, with the CPU for responses of the size of ours.
func plainRuns(plain map[string]*arm, name string, ours []run) []run {
	runs := slices.Clone(plain[name].runs)
	if name != allJSON {
		return runs
	}
	for i, all := range runs {
		few := plain[top].runs[i]
		if all.cpu > few.cpu && all.bytes > few.bytes {
			perByte := (all.cpu - few.cpu) / (all.bytes - few.bytes)
			runs[i].cpu += perByte * (ours[i].bytes - all.bytes)
		}
	}
	return runs
}

func (m *modelsBench) addTables(b *compare.Bench) {
	kindOrder := func(l line) int { return slices.IndexFunc(kinds, func(k kind) bool { return k.name == l.kind }) }
	dialectOrder := func(l line) int { return slices.Index(dialectNames(), l.dialect) }
	slices.SortStableFunc(m.lines, func(a, b line) int { return cmp.Or(kindOrder(a)-kindOrder(b), dialectOrder(a)-dialectOrder(b)) })
	for _, ofEvents := range []bool{false, true} {
		for _, l := range m.lines {
			if (l.dialect == events) == ofEvents {
				b.Report.Add(m.row(l))
			}
		}
	}
}

// tableLine returns a row whose name and title have the given cells.
func tableLine(table, inputs string, repeat int, cells ...any) report.Series {
	texts := bench.Map(cells, func(cell any) string { return fmt.Sprint(cell) })
	return report.Series{Row: report.Row{Name: strings.Join(texts, "/"), Title: strings.Join(texts, "\t"), Table: table}, Inputs: inputs, Repeat: repeat}
}

// cpuOver returns the ratio of the CPU in each repetition.
func cpuOver(runs, others []run) []float64 {
	return bench.Map(driver.Range(0, len(runs)), func(i int) float64 { return runs[i].cpu / max(1e-9, others[i].cpu) })
}

func (m *modelsBench) row(l line) report.Series {
	per, unit, scale := "query", "us", 1e6
	overPlain := report.Measure{Key: "plain.ratio", Title: "over plain", AtLeast: 2, Aim: 1.3}
	if l.dialect == events {
		per, unit, scale = "block operation", "ns", 1e9
		overPlain.AtLeast, overPlain.Aim = 0, 0
	}
	inputs := fmt.Sprintf("kind, dialect, nodes and workers; %d device blocks per worker", m.Capacity)
	s := tableLine("models: CPU of all nodes per "+per, inputs, len(l.ours), l.kind, l.dialect, l.nodes, l.workers)
	addCPU := func(key, title string, runs []run) {
		s.AddMeasure(report.Measure{Key: key, Title: title, Unit: unit}, bench.Map(runs, func(r run) float64 { return r.cpu * scale }))
	}
	addReads := func(key, title string, runs []run) {
		if l.dialect != events {
			s.AddMeasure(report.Measure{Key: key + "reads", Title: title + "reads", MedianOnly: true}, bench.Map(runs, func(r run) float64 { return r.reads }))
			s.AddMeasure(report.Measure{Key: key + "rpcs", Title: "RPCs", MedianOnly: true}, bench.Map(runs, func(r run) float64 { return r.rpcs }))
			s.AddMeasure(report.Measure{Key: key + "partial", Title: "partial", Unit: "%"}, bench.Map(runs, func(r run) float64 { return r.partial }))
		}
	}

	addCPU("cpu", "CPU", l.ours)
	s.AddMeasure(overPlain, cpuOver(l.ours, l.plain))
	if l.dialect != events {
		s.AddMeasure(report.Measure{Key: "bytes", Title: "response", Unit: "kB", Scale: 1000, MedianOnly: true}, bench.Map(l.ours, func(r run) float64 { return r.bytes }))
	}
	for _, small := range m.lines {
		if small.kind == l.kind && small.dialect == l.dialect && small.size == (size{l.nodes, m.Workers[0]}) && small.size != l.size {
			growth := report.Measure{Key: "growth", Title: fmt.Sprintf("over %d workers", small.workers), AtLeast: float64(l.workers) / float64(small.workers), MedianOnly: true}
			s.AddMeasure(growth, cpuOver(l.ours, small.ours))
		}
	}
	addReads("", "", l.ours)
	addReads("plain.", "plain: ", l.plain)
	switch {
	case l.baseline == nil:
	case l.baseline.err != nil:
		s.Invalid = []string{fmt.Sprint("the baseline: ", l.baseline.err)}
	default:
		overBaseline := report.Measure{Key: "baseline.ratio", Title: "over baseline"}
		if l.dialect != events {
			overBaseline.AtLeast = maxOverBaseline[l.kind]
		}
		s.AddMeasure(overBaseline, cpuOver(l.ours, l.baseline.runs))
		addCPU("baseline.cpu", "baseline: CPU", l.baseline.runs)
		addReads("baseline.", "", l.baseline.runs)
	}
	return s
}
