package dynamo

import (
	"cmp"
	"context"
	"fmt"
	"io"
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
	Force  bool // accept lower scores, a missing sample, and caches that are still loading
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
	samples  map[indexGroup]sample
}

// Run returns once the indexers of the other side can be stopped.
func (s Switch) Run(ctx context.Context, backend registry.Backend) error {
	w := &switcher{Switch: s, backend: backend, table: registry.NewTable(), surveyor: newSurveyor(surveyParts, s.Serves), samples: map[indexGroup]sample{}}
	defer w.caller.Close()
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	following.Go(func() { w.table.Follow(ctx, backend) })
	defer following.Wait()
	defer cancel()

	p, err := w.awaitPlan(ctx)
	stays := err != nil || s.DryRun
	for _, c := range p.comparisons {
		if stays { // a switch must follow its checks at once
			w.settleDisputes(ctx, &c)
		}
		fmt.Fprintln(s.Out, c)
	}
	if stays {
		w.printTraffic(p)
	}
	if err != nil {
		return fmt.Errorf("nothing was switched: %w", err)
	}
	if s.DryRun && p.overridden != nil {
		fmt.Fprintf(s.Out, "Only --force allows this switch: %v\nNothing was switched.\n", p.overridden)
		return nil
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
		fmt.Fprintln(s.Out, "kvcluster receives all queries. You can stop Dynamo's indexer, or keep it as the fallback.")
	}
	return nil
}

// move changes records until they have been right for the drain time.
func (w *switcher) move(ctx context.Context, p plan) error {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout+w.Drain)
	defer cancel()
	for changed := time.Now(); ctx.Err() == nil; time.Sleep(2 * surveyEvery) {
		s, changes := w.table.Take()
		settled, err := w.step(ctx, w.surveyor.next(s, changes), p)
		switch {
		case err != nil:
			return fmt.Errorf("cannot write to Dynamo's discovery: %v", err) // not wrapped: an interrupt is a failure too
		case !settled || s.Err != nil:
			changed = time.Now()
		case time.Since(changed) >= w.Drain:
			return nil
		}
	}
	return fmt.Errorf("records still lead to the old indexer: %v", ctx.Err())
}

// step makes the changes that are due, and reports whether none remains.
func (w *switcher) step(ctx context.Context, fleet *fleet, p plan) (settled bool, err error) {
	moved := true
	announced := true
	for group, heirs := range p.heirs {
		done, err := w.moveRecords(ctx, fleet.indexers[group], heirs)
		if err != nil {
			return false, err
		}
		moved = moved && done
		announced = announced && len(fleet.indexers[group].records) > 0
	}
	// The choice follows the moves, so that a shadow neither adds a needless record nor withdraws too early. Where no
	// record can move, it is the shadows' signal to announce their own.
	settled = moved && announced
	signalsShadows := !w.Back && (moved || !w.backend.Moves())
	if !settled && !signalsShadows {
		return false, nil
	}
	for group := range p.heirs {
		if fleet.choice(group) != w.side() {
			settled = false
			err = cmp.Or(err, storeChoice(ctx, w.backend, fleet, group, w.side()))
		}
		if w.Back {
			err = cmp.Or(err, removeAll(ctx, w.backend, fleet.indexers[group].fallbacks))
		}
	}
	return settled, err
}

func (s Switch) side() registry.Side {
	if s.Back {
		return registry.Dynamo
	}
	return registry.KVCluster
}

// moveRecords reports whether all records of a group have already led to the new side.
func (w *switcher) moveRecords(ctx context.Context, x indexers, heirs []entry) (moved bool, err error) {
	var missing []entry
	if w.Back {
		missing = filter(x.unrestored(), func(e entry) bool { return slices.ContainsFunc(heirs, e.sameTarget) })
		err = restore(ctx, w.backend, x, missing, registry.Note{Chosen: true})
	} else {
		err = storeFallbacks(ctx, w.backend, x)
	}
	moved = len(missing) == 0
	for i, e := range x.records {
		next, done := w.next(x, e, heirs[i%len(heirs)])
		moved = moved && done
		if err == nil && next != e.Record {
			err = w.backend.Replace(ctx, e.key, e.Record, next)
		}
	}
	return moved, err
}

// next returns what a record should become now, which may be itself or nil, and whether it is final. Where records
// cannot move, those of the old side are removed once the new side has one.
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
	case e.theirs() && slices.ContainsFunc(x.records, entry.ours), e.ours() && x.switchedBack():
		return nil, false
	}
	return e.Record, false
}
