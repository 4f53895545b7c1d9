package fleetbench

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	fleetNodes = 3 // without the node that joins
	// fleetTimeout limits each request to a node or a generator.
	fleetTimeout = 5 * time.Minute
)

// ErrBlamed reports that the measured program has blamed a healthy node. Measure returns the report with it.
var ErrBlamed = fmt.Errorf("%w: a healthy node was blamed", bench.ErrCluster)

// arm is what a row of the report measures.
type arm struct {
	program  string
	baseline bool
	workers  int
	prompts  string
}

func (a arm) String() string {
	s := strconv.Itoa(a.workers)
	if a.prompts == OwnPrompts {
		s += ", own first blocks"
	}
	if a.baseline {
		s += ", baseline"
	}
	return s
}

// figure is one measured value.
type figure struct {
	name  string
	value float64
}

// Measure runs every size with fresh processes, in interleaved repetitions.
func Measure(ctx context.Context, c Config) (*Report, error) {
	if len(c.Prompts) == 0 {
		c.Prompts = []string{SharedPrompts}
	}
	return bench.Result(ctx, func(s *bench.Scenario) *Report {
		bench.Check(c.Validate())
		var arms []arm
		for _, workers := range c.Workers {
			for _, prompts := range c.Prompts { // the programs of one size run back to back
				arms = append(arms, arm{program: c.Program, workers: workers, prompts: prompts})
				if c.Baseline != "" {
					arms = append(arms, arm{program: c.Baseline, baseline: true, workers: workers, prompts: prompts})
				}
			}
		}
		runs := make([][]*fleetRun, len(arms))
		for repetition, i := range bench.Interleave(c.Repeat, driver.Range(0, len(arms))) {
			r := &fleetRun{arm: arms[i], cfg: &c, keep: keepDirectory(c.Keep, arms[i], repetition+1)}
			runs[i] = append(runs[i], r)
			s.Part(fmt.Sprintf("%s with %d workers", filepath.Base(r.program), r.workers), r.measure)
			if len(r.blamed) > 0 && !r.baseline { // the other runs go on
				s.Cleanup(func() {
					bench.Check(fmt.Errorf("%w (workers: %v):\n%s", ErrBlamed, r.arm, strings.Join(r.blamed, "\n")))
				})
			}
		}
		return newReport(runs)
	})
}

// keepDirectory creates a new directory for one run, if root is set.
func keepDirectory(root string, a arm, repetition int) string {
	if root == "" {
		return ""
	}
	dir := filepath.Join(root, fmt.Sprintf("%d-%s-%d", a.workers, a.prompts, repetition))
	if a.baseline {
		dir += "-baseline"
	}
	bench.Check(os.MkdirAll(root, 0o755))
	if err := os.Mkdir(dir, 0o755); err != nil { // profiles of two runs must not mix
		bench.Check(fmt.Errorf("%w; give --keep a new directory", err))
	}
	return dir
}

// fleetRun takes fresh clusters through the selected phases.
type fleetRun struct {
	arm
	cfg  *Config
	keep string // this run's directory within Config.Keep, or ""

	figures []figure
	blamed  []string

	phase string // the current one
	*driver.Cluster
	engines     *engines
	queries     *queries
	blames      *blames
	stopQueries func()
	oldest      group // the tenth of the fleet that is replaced
	down        int   // the node that has ended
	loading     bool  // the whole fleet registers at once, so nodes may rightly be behind or nearly full
	// steadyCores and ingestNodes describe the last rest.
	steadyCores float64
	ingestNodes map[api.ID]string
}

func (r *fleetRun) measure(s *bench.Scenario) {
	if r.cfg.Arrivals > 0 {
		r.withCluster(s, phase{name: "arrivals", run: (*fleetRun).arrivals})
		return
	}
	for _, p := range separatePhases {
		if r.cfg.selects(p.name) {
			r.withCluster(s, p)
		}
	}
	if plan := r.cfg.plan(); len(plan) > 0 {
		r.withCluster(s, plan...)
	}
}

// withCluster runs phases on a new cluster.
func (r *fleetRun) withCluster(s *bench.Scenario, plan ...phase) {
	bench.Check(bench.Run(s, func(s *bench.Scenario) {
		s.Stage("starting the nodes")
		dir := s.TempDir()
		s.Cleanup(func() { r.keepLogs(dir) })
		r.Cluster = driver.Start(s, driver.Config{Command: []string{r.program}, Dir: dir, Timeout: r.cfg.Timeout, RequestTimeout: fleetTimeout}, fleetNodes)
		r.AwaitRest(time.Second)
		config := pacedfleet.Config{Replay: true, OwnFirstBlocks: r.prompts == OwnPrompts, Serve: r.cfg.selects("proxy")}
		r.engines = &engines{Scenario: s, program: r.cfg.Harness, dir: dir, config: config}
		r.queries = &queries{client: r.RouterClient(queryTimeout), engines: r.engines, system: pacedfleet.SystemPrompt()}
		r.blames = newBlames()
		r.steadyCores = 0
		r.ingestNodes = nil
		r.stopQueries = func() {}
		for _, p := range plan {
			r.runPhase(p)
		}
	}))
}

func (r *fleetRun) runPhase(p phase) {
	r.phase = p.name
	r.Stage("%s", p.name)
	first := len(r.figures)
	err := bench.Try(func() { p.run(r) })
	summary := fmt.Sprintf("workers %v: %s:", r.arm, p.name)
	for _, f := range r.figures[first:] {
		summary += fmt.Sprintf(" %s=%.4g", strings.TrimPrefix(f.name, p.name+"_"), f.value)
	}
	for _, text := range r.blames.take() {
		r.blamed = append(r.blamed, p.name+": "+text)
		summary += "\n  " + text
	}
	if r.cfg.Finished != nil {
		r.cfg.Finished(summary)
	}
	if err := cmp.Or(context.Cause(r), err); err != nil { // a wrong score cancels the scenario
		bench.Check(fmt.Errorf("%s: %w", p.name, err))
	}
}

// setQueries replaces the running queries with a multiple of Config.QueryRate.
func (r *fleetRun) setQueries(factor float64) {
	r.stopQueries()
	r.stopQueries = r.queries.start(factor * r.cfg.QueryRate)
}

func (r *fleetRun) set(name string, value float64) {
	r.figures = append(r.figures, figure{name, value})
}

// setOwn sets a figure whose name begins with that of the phase.
func (r *fleetRun) setOwn(suffix string, value float64) { r.set(r.phase+"_"+suffix, value) }

func (r *fleetRun) setMarks(outcomes driver.Outcomes) {
	r.setOwn("queries", float64(len(outcomes)))
	r.setOwn("unmarked_percent", 100*(1-outcomes.MarkedShare()))
}

// startProfiles saves CPU profiles of the running nodes until stop. A profile's length is fixed in advance, so each
// node gets a series. The one that stop interrupts is shorter than the rest at the end of a phase.
func (r *fleetRun) startProfiles() (stop func()) { return r.profileAs(r.phase) }

// profileAs is startProfiles for a part of a phase.
func (r *fleetRun) profileAs(name string) (stop func()) {
	if r.keep == "" {
		return func() {}
	}
	route, prefix := fmt.Sprint("profile?seconds=", math.Ceil(r.cfg.Window.Seconds()/2)), filepath.Join(r.keep, name)
	return r.Background(func(s *bench.Scenario) {
		s.Each(fleetNodes+1, fleetNodes+1, func(i int) {
			for part := 1; ; s.Sleep(pollInterval / 50) {
				running := slices.DeleteFunc(r.Started(), func(n *driver.Node) bool { return n.Name != driver.NodeName(i) || !n.Running() })
				for _, n := range running {
					if profile, err := n.Profile(s, route); err == nil { // else the node has ended, or does not listen yet
						bench.Check(os.WriteFile(fmt.Sprintf("%s-%s-%02d.pprof", prefix, n.Name, part), profile, 0o644))
						part++
					}
				}
			}
		})
	})
}

// keepLogs appends the logs of a cluster's directory to those of the run.
func (r *fleetRun) keepLogs(dir string) {
	if r.keep == "" {
		return
	}
	for _, log := range bench.Must(filepath.Glob(filepath.Join(dir, "*.log"))) {
		kept := filepath.Join(r.keep, filepath.Base(log))
		earlier, _ := os.ReadFile(kept) // only after a separate phase
		bench.Check(os.WriteFile(kept, append(earlier, bench.Must(os.ReadFile(log))...), 0o644))
	}
}
