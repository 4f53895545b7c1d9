package releasebench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/compare"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/report"
)

// Small fleets of several kinds load together, because a cluster waits about 10 s before it stripes.
const maxLoadedKinds, maxLoadedWorkers = 5, 2000

// modelsBench measures modelsRow.
type modelsBench struct {
	*compare.Bench
	models Models
	lines  []line
}

// size is that of a cluster and its fleet.
type size struct{ nodes, workers int }

func (s size) String() string { return fmt.Sprintf("%d workers on %d nodes", s.workers, s.nodes) }

// subject is a kind, loaded into each binary.
type subject struct {
	kind
	size
	ours, baseline *loaded // the latter may be nil
}

// measureModels returns the lines of the tables. If some fail, it returns the others.
func measureModels(ctx context.Context, b *compare.Bench, models Models) ([]report.RowReport, error) {
	models.setDefaults(b.Quick)
	m := &modelsBench{Bench: b, models: models}
	var failed error
	for _, nodes := range models.Nodes {
		for _, workers := range models.Workers {
			if ctx.Err() == nil {
				failed = errors.Join(failed, m.measureSize(ctx, size{nodes, workers}))
			}
		}
	}
	return m.tables(), failed
}

func (m *modelsBench) measureSize(ctx context.Context, at size) (failed error) {
	var reference *loaded
	defer func() { reference.close() }()
	for group := range slices.Chunk(m.models.kinds(), max(1, min(maxLoadedKinds, maxLoadedWorkers/at.workers))) {
		var loading errgroup.Group
		start := func(into **loaded, arm string, k kind) {
			loading.Go(func() (err error) {
				quiet := *m.Bench // concurrent loads would overwrite each other's progress
				quiet.Progress = nil
				*into, err = load(ctx, &quiet, arm, at.nodes, m.models.fleet(k, at.workers))
				if err != nil {
					return fmt.Errorf("load %s, %v, %s: %w", k.name, at, arm, err)
				}
				return nil
			})
		}
		m.Stage(fmt.Sprintf("%s, %v: load", group[0].name, at))
		if reference == nil {
			start(&reference, compare.ArmOne, kinds[0])
		}
		subjects := make([]subject, len(group))
		for i, k := range group {
			subjects[i] = subject{kind: k, size: at}
			start(&subjects[i].ours, compare.ArmOne, k)
			if m.Baseline != nil {
				start(&subjects[i].baseline, compare.ArmRelease, k)
			}
		}
		failed = errors.Join(failed, loading.Wait())
		for _, s := range subjects {
			if reference != nil && s.ours != nil && ctx.Err() == nil {
				failed = errors.Join(failed, m.measureSubject(ctx, s, reference))
			}
			s.ours.close()
			s.baseline.close()
		}
		if reference == nil || ctx.Err() != nil {
			break
		}
	}
	return failed
}

// arm is what one cluster does for one line, and its runs.
type arm struct {
	measure func() (run, error)
	runs    []run
	err     error // ends the runs
}

// interleave measures all arms in every repetition.
func (m *modelsBench) interleave(arms []*arm) {
	for _, i := range compare.Interleave(m.Repeat, len(arms)) {
		if a := arms[i]; a.err == nil {
			var r run
			r, a.err = a.measure()
			a.runs = append(a.runs, r)
		}
	}
}

func (m *modelsBench) measureSubject(ctx context.Context, s subject, reference *loaded) error {
	m.Stage(fmt.Sprintf("%s, %v: measure", s.name, s.size))
	clusters := []*loaded{reference, s.ours}
	if s.baseline != nil {
		clusters = append(clusters, s.baseline)
	}
	err := measureIdle(ctx, m.models.Window, clusters...)
	if err == nil && m.models.selects(s.kind, events) {
		err = m.measureEvents(ctx, s, clusters)
	}
	for _, l := range clusters {
		if err == nil {
			err = l.prepareQueries(ctx, 0)
		}
	}
	if err == nil {
		err = measureIdle(ctx, m.models.Window, clusters...) // it also lets all replicas apply the new conversations
	}
	if err == nil {
		err = m.measureQueries(ctx, s, reference)
	}
	if err != nil {
		return fmt.Errorf("%s, %v: %w", s.name, s.size, err)
	}
	return nil
}

// measureEvents takes the clusters of the reference, this binary and any baseline.
func (m *modelsBench) measureEvents(ctx context.Context, s subject, clusters []*loaded) error {
	var arms []*arm
	for _, l := range clusters {
		arms = append(arms, &arm{measure: func() (run, error) { return l.runEvents(ctx) }})
	}
	m.interleave(arms)
	if err := errors.Join(arms[0].err, arms[1].err); err != nil {
		return fmt.Errorf("%s: %w", events, err)
	}
	l := line{kind: s.name, dialect: events, size: s.size, plain: arms[0].runs, ours: arms[1].runs}
	if s.baseline != nil {
		l.baseline = arms[2]
	}
	m.lines = append(m.lines, l)
	return nil
}

func (m *modelsBench) measureQueries(ctx context.Context, s subject, reference *loaded) (failed error) {
	var all []*arm
	add := func(l *loaded, name string) *arm {
		all = append(all, m.queryArm(ctx, l, name, l == s.baseline))
		return all[len(all)-1]
	}
	plain, ours, baseline := map[string]*arm{}, map[string]*arm{}, map[string]*arm{}
	selected := slices.DeleteFunc(slices.Clone(dialects), func(d dialect) bool { return !m.models.selects(s.kind, d.name) })
	for _, d := range selected {
		if d.plain == allJSON && plain[top] == nil { // for plainRuns
			plain[top] = add(reference, top)
		}
		if plain[d.plain] == nil {
			plain[d.plain] = add(reference, d.plain)
		}
		ours[d.name] = add(s.ours, d.name)
		if s.baseline != nil {
			baseline[d.name] = add(s.baseline, d.name)
		}
	}
	m.interleave(all)
	for name, a := range plain {
		if a.err != nil {
			return fmt.Errorf("the reference, %s: %w", name, a.err)
		}
	}
	for _, d := range selected {
		a := ours[d.name]
		if a.err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", d.name, a.err))
			continue
		}
		m.lines = append(m.lines, line{
			kind:     s.name,
			dialect:  d.name,
			size:     s.size,
			plain:    plainRuns(plain, d.plain, a.runs),
			ours:     a.runs,
			baseline: baseline[d.name],
		})
	}
	return failed
}

// queryArm warms a cluster up for a dialect. Unless mayBePartial is set, the arm fails without a complete response.
func (m *modelsBench) queryArm(ctx context.Context, l *loaded, name string, mayBePartial bool) *arm {
	const warmUpShare = 4
	q, err := l.querier(&dialects[slices.IndexFunc(dialects, func(d dialect) bool { return d.name == name })])
	if err == nil {
		err = q.warmUp(ctx, m.models.Window/warmUpShare)
	}
	return &arm{err: err, measure: func() (run, error) {
		r, err := q.run(ctx, m.models.Window)
		if err == nil && !mayBePartial && !q.hasChecked() {
			err = fmt.Errorf("%w: all %d responses were partial", bench.ErrCluster, q.sent)
		}
		return r, err
	}}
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
			perByte := float64(all.cpu-few.cpu) / (all.bytes - few.bytes)
			runs[i].cpu += time.Duration(perByte * (ours[i].bytes - all.bytes))
		}
	}
	return runs
}
