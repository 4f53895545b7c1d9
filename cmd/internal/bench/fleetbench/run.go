package fleetbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

// fleetTimeout limits each request to a node or a generator.
const fleetTimeout = 5 * time.Minute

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

// fleetRun takes fresh clusters through the selected phases.
type fleetRun struct {
	arm
	cfg  *Config
	keep string // this run's directory within Config.Keep, or ""

	figures []figure
	blamed  []string

	phase       string // the current one
	cluster     *cluster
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

func (r *fleetRun) measure(ctx context.Context) error {
	if r.cfg.Arrivals > 0 {
		return r.withCluster(ctx, []phase{{name: "arrivals", run: (*fleetRun).arrivals}})
	}
	if r.cfg.selects(memoryPhase.name) {
		if err := r.withCluster(ctx, []phase{memoryPhase}); err != nil {
			return err
		}
	}
	return r.withCluster(ctx, r.cfg.plan())
}

// withCluster runs phases on a new cluster.
func (r *fleetRun) withCluster(ctx context.Context, plan []phase) (err error) {
	if len(plan) == 0 {
		return nil
	}
	r.phase = plan[0].name
	r.progress("starting the nodes")
	dir, err := os.MkdirTemp("", "kvcluster-fleet-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.keepLogs(dir), os.RemoveAll(dir)) }()
	if r.cluster, err = newCluster(r.program, dir); err != nil {
		return err
	}
	defer r.cluster.close()
	if err := r.cluster.start(ctx); err != nil {
		return err
	}
	config := pacedfleet.Config{Replay: true, OwnFirstBlocks: r.prompts == OwnPrompts, Serve: r.cfg.selects("proxy")}
	r.engines = &engines{program: r.cfg.Program, dir: dir, config: config}
	defer r.engines.closeAll()
	router, err := newRouterClient(r.cluster.servers())
	if err != nil {
		return err
	}
	defer router.Close()
	ctx, fail := context.WithCancelCause(ctx)
	r.queries = &queries{client: router, engines: r.engines, system: pacedfleet.SystemPrompt(), fail: fail}
	r.blames = newBlames()
	r.steadyCores = 0
	r.ingestNodes = nil
	r.stopQueries = func() {}
	defer func() {
		fail(nil)
		r.stopQueries()
	}()
	for _, p := range plan {
		if err := r.runPhase(ctx, p); err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	return nil
}

func (r *fleetRun) runPhase(ctx context.Context, p phase) error {
	r.phase = p.name
	r.progress("in progress")
	first := len(r.figures)
	err := p.run(r, ctx)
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
	return cmp.Or(context.Cause(ctx), err) // a wrong score cancels ctx
}

func (r *fleetRun) progress(state string) {
	if r.cfg.Progress != nil {
		r.cfg.Progress(fmt.Sprintf("%s, %d workers: %s: %s", filepath.Base(r.program), r.workers, r.phase, state))
	}
}

func (r *fleetRun) startQueries(ctx context.Context) {
	r.stopQueries = r.queries.start(ctx, r.cfg.QueryRate)
}

func (r *fleetRun) set(name string, value float64) {
	r.figures = append(r.figures, figure{name, value})
}

// setOwn sets a figure whose name begins with that of the phase.
func (r *fleetRun) setOwn(suffix string, value float64) { r.set(r.phase+"_"+suffix, value) }

func (r *fleetRun) setMarks(outcomes []outcome) {
	r.setOwn("queries", float64(len(outcomes)))
	r.setOwn(unmarkedPercent, 100*(1-markedShare(outcomes)))
}

// timed returns the wall and CPU seconds of fn.
func (r *fleetRun) timed(fn func() error) (wall, cpu float64, err error) {
	began := r.cluster.read()
	err = fn()
	wall, cpu = r.cluster.read().since(began)
	return wall, cpu, err
}
