package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
	plane "github.com/kvcluster/kvcluster/transport/dynamo"
)

// Switch moves the queries of all served components to kvcluster, or back. It changes nothing until all have passed
// their checks. Every later step leaves a working deployment, so an interrupted switch can be repeated or reversed.
type Switch struct {
	Back   bool // to Dynamo's indexer
	DryRun bool // only check
	Force  bool // accept lower scores, and caches that are still loading
	// Wait limits the time until the checks pass. Drain is the time that frontends get to see the changed records.
	Wait, Drain time.Duration
	Serves      func(namespace string) bool
	Out         io.Writer
}

// moveTimeout allows for the readiness probe of a pod.
const moveTimeout = time.Minute

type switcher struct {
	Switch
	backend  registry.Backend
	table    *registry.Table
	surveyor *surveyor
	caller   plane.Caller
	samples  map[indexGroup][][]uint64
}

// Run returns once the indexers of the other side can be stopped.
func (s Switch) Run(ctx context.Context, backend registry.Backend) error {
	w := &switcher{Switch: s, backend: backend, table: registry.NewTable(), surveyor: newSurveyor(surveyParts, s.Serves), samples: map[indexGroup][][]uint64{}}
	defer w.caller.Close()
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	following.Go(func() { w.table.Follow(ctx, backend) })
	defer following.Wait()
	defer cancel()

	p, err := w.awaitPlan(ctx)
	for _, c := range p.comparisons {
		fmt.Fprintln(s.Out, c)
	}
	if err != nil {
		return fmt.Errorf("nothing was switched: %w", err)
	}
	if s.DryRun {
		fmt.Fprintln(s.Out, "The checks have passed. Nothing was switched.")
		return nil
	}
	if err := w.move(ctx, p); err != nil {
		return fmt.Errorf("the switch is incomplete, so keep both indexers running and repeat it: %w", err)
	}
	if s.Back {
		fmt.Fprintln(s.Out, "Dynamo's indexer receives all queries. You can stop kvcluster dynamo.")
	} else {
		fmt.Fprintln(s.Out, "kvcluster receives all queries. You can stop Dynamo's indexer.")
	}
	return nil
}

// plan is the result of the checks.
type plan struct {
	heirs       map[string][]entry // the processes that get each routing group
	comparisons []comparison
}

// errRefused marks a failed check that waiting does not repair.
var errRefused = errors.New("does not serve the model")

// awaitPlan repeats the checks, because the other side has often just been started.
func (w *switcher) awaitPlan(ctx context.Context) (plan, error) {
	began, shown := time.Now(), ""
	for w.table.Snapshot().Listed.IsZero() && time.Since(began) < writeTimeout {
		time.Sleep(surveyEvery)
	}
	for {
		p, err := w.check(ctx)
		switch {
		case ctx.Err() != nil:
			return plan{}, errors.New("interrupted")
		case err == nil || errors.Is(err, errRefused) || time.Since(began) >= w.Wait:
			return p, err
		case err.Error() != shown:
			shown = err.Error()
			fmt.Fprintln(w.Out, "Waiting:", shown)
		}
		time.Sleep(refreshEvery)
	}
}

func (w *switcher) check(ctx context.Context) (p plan, err error) {
	s := w.table.Snapshot()
	if s.Err != nil {
		return p, fmt.Errorf("cannot read Dynamo's discovery; check DYN_DISCOVERY_BACKEND and its settings: %w", s.Err)
	}
	fleet := w.surveyor.next(w.table.Take())
	p.heirs = map[string][]entry{}
	for _, group := range slices.Sorted(maps.Keys(fleet.groups)) {
		if !fleet.groups[group].queried() && !slices.ContainsFunc(fleet.indexers[group].records, entry.theirs) {
			continue
		}
		if err := w.checkGroup(ctx, fleet, group, &p); err != nil {
			return p, fmt.Errorf("%.80q: %w", group, err)
		}
	}
	if len(p.heirs) == 0 {
		return p, errors.New("cannot switch: " + noWorkers)
	}
	return p, nil
}

func (w *switcher) checkGroup(ctx context.Context, fleet *fleet, group string, p *plan) error {
	x, models := fleet.indexers[group], fleet.baseModels(group)
	ours := x.serversIn(registry.Loaded)
	if len(ours) == 0 && w.Force {
		ours = x.serversIn(registry.Loading)
	}
	if x.conflict != "" {
		return errors.New(x.conflict + "; or exclude that namespace with DYN_NAMESPACE")
	}
	// An indexer that lost its record in an earlier switch may still run. If so, it is current.
	ours, ourFailure := w.serving(ctx, ours, models)
	announced, theirFailure := w.serving(ctx, filter(x.records, entry.theirs), models)
	earlier, _ := w.serving(ctx, origins(x.records), models)
	theirs := distinct(slices.Concat(announced, earlier))
	p.heirs[group] = ours
	switch {
	case !w.Back && len(x.servers) == 0:
		return errors.New("no query server of release 0.7 or later runs; start kvcluster dynamo with the same environment")
	case !w.Back && len(ours) == 0:
		return cmp.Or(ourFailure, errors.New("kvcluster has not loaded the workers' caches yet; see kvcluster status"))
	case !w.Back:
	case slices.ContainsFunc(x.heldBy(0), entry.ours):
		return errors.New("a query server of release 0.6 runs; upgrade or stop it")
	case errors.Is(theirFailure, errRefused):
		return fmt.Errorf("%w. Its share of the requests fails: run kvcluster switch --to kvcluster, and restart it while no adapter is loaded", theirFailure)
	case len(theirs) == 0:
		return cmp.Or(theirFailure, errors.New("no indexer of Dynamo runs; start python -m dynamo.router --serve-indexer"))
	default:
		p.heirs[group] = theirs
	}
	for _, model := range models {
		c := w.compare(ctx, fleet, indexGroup{group, model}, ours, theirs)
		p.comparisons = append(p.comparisons, c)
		if !w.Force && c.loses(w.Back) {
			return fmt.Errorf("the scores of model %.80q would fall; let the indexer catch up, or use --force", model)
		}
	}
	return nil
}

func origins(records []entry) (all []entry) {
	for _, e := range records {
		if e.Note.Origin.TCP != "" {
			all = append(all, entry{Record: e.LeadingTo(e.Note.Origin, registry.Note{})})
		}
	}
	return all
}

// distinct keeps one record of each process.
func distinct(entries []entry) (first []entry) {
	for _, e := range entries {
		if !slices.ContainsFunc(first, func(f entry) bool { return f.Target() == e.Target() }) {
			first = append(first, e)
		}
	}
	return first
}

// serving returns the indexers that score all models, and the failures of the others.
func (w *switcher) serving(ctx context.Context, candidates []entry, models []string) (good []entry, failures error) {
	good = filter(distinct(candidates), func(e entry) bool {
		for _, model := range models {
			if _, err := w.ask(ctx, e, model, nil); err != nil {
				failures = errors.Join(failures, err)
				return false
			}
		}
		return true
	})
	return good, failures
}

// move changes records until they have been right for the drain time.
func (w *switcher) move(ctx context.Context, p plan) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout+w.Drain)
	defer cancel()
	for changed := time.Now(); ctx.Err() == nil; time.Sleep(2 * surveyEvery) {
		s := w.table.Snapshot()
		fleet, settled := w.surveyor.next(w.table.Take()), s.Err == nil
		for group, heirs := range p.heirs {
			x := fleet.indexers[group]
			settled = settled && len(x.records) > 0
			for i, e := range x.records {
				next, done := w.next(x, e, heirs[i%len(heirs)])
				settled = settled && done
				if next == e.Record {
					continue
				}
				if err := w.backend.Replace(ctx, e.key, e.Record, next); err != nil {
					return fmt.Errorf("cannot write to Dynamo's discovery: %v", err) // not wrapped: an interrupt is a failure too
				}
			}
		}
		if !settled {
			changed = time.Now()
		} else if time.Since(changed) >= w.Drain {
			return nil
		}
	}
	return fmt.Errorf("records still lead to the old indexer: %v", ctx.Err())
}

// next returns what a record should become now, which may be itself or nil, and whether it is final. Where records
// cannot move, the query servers withdraw and announce their own in response to Note.Chosen.
func (w *switcher) next(x indexers, e, heir entry) (_ *registry.Record, done bool) {
	switch moves := w.backend.Moves(); {
	case w.Back && e.Note.Chosen, !w.Back && e.ours():
		return e.Record, true
	case w.Back && moves:
		return e.LeadingTo(heir.Target(), registry.Note{Chosen: true}), false
	case moves:
		return e.handedTo(heir), false
	case e.theirs() && e.Note.Chosen != w.Back:
		return e.LeadingTo(e.Target(), registry.Note{Chosen: w.Back}), false
	case e.theirs() && slices.ContainsFunc(x.records, entry.ours):
		return nil, false
	}
	return e.Record, false
}
