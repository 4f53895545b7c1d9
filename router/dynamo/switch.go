package dynamo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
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
	// ConfirmTimeout is the further time for the frontends' queries to reach kvcluster; 0 = the switch is never undone.
	ConfirmTimeout time.Duration
	ResponsePort   uint16 // 0 = chosen automatically
	Serves         func(namespace string) bool
	Out            io.Writer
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
	w.caller.Port = s.ResponsePort
	defer w.caller.Close()
	ctx, cancel := context.WithCancel(ctx)
	var following sync.WaitGroup
	following.Go(func() { w.table.Follow(ctx, backend) })
	defer following.Wait()
	defer cancel()

	p, err := w.awaitChecks(ctx)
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
	return w.execute(ctx, p)
}

func (w *switcher) execute(ctx context.Context, p verdict) error {
	busy := w.observeTraffic(ctx, p)
	if err := w.move(ctx, p); err != nil {
		return fmt.Errorf("the switch is incomplete, so keep both indexers running and repeat it: %w", err)
	}
	if w.Back {
		fmt.Fprintln(w.Out, "Dynamo's indexer receives all queries. You can stop kvcluster dynamo.")
		return nil
	}
	confirmed, err := w.confirm(ctx, p, busy)
	switch {
	case err != nil:
		return err
	case confirmed:
		fmt.Fprintln(w.Out, "kvcluster receives all queries. You can stop Dynamo's indexer, or keep it as the fallback.")
	default:
		fmt.Fprintln(w.Out, "kvcluster receives all queries. You can stop Dynamo's indexer only once that is confirmed.")
	}
	return nil
}

// move changes records until they have been right for the drain time.
func (w *switcher) move(ctx context.Context, p verdict) error {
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

// step makes the changes that are due, and reports whether none remains. The query servers would follow the choice by
// themselves, but they may have crashed.
func (w *switcher) step(ctx context.Context, fleet *fleet, p verdict) (settled bool, err error) {
	settled = true
	for group, probed := range p.probes {
		now := situation{
			indexers: fleet.indexers[group],
			choice:   w.side(),
			health:   func(e entry) health { return probed.health(e, w.Back) },
			moves:    w.backend.Moves(),
			forced:   w.Force,
		}
		changes := now.switchPlan()
		if fleet.choice(group) != w.side() {
			changes = slices.Insert(changes, 0, choiceChange(fleet, group, w.side()))
		}
		settled = settled && len(changes) == 0 && now.switched()
		if err := apply(ctx, w.backend, changes); err != nil && !errors.Is(err, registry.ErrChanged) {
			return false, err
		}
	}
	return settled, nil
}

// switched reports whether all queries go to the chosen side.
func (s situation) switched() bool {
	other := entry.theirs
	if s.choice == registry.Dynamo {
		other = entry.ours
	}
	return len(s.records) > 0 && !slices.ContainsFunc(s.records, other)
}

// switchPlan ends a switch to Dynamo's indexer with the removal of the needless fallbacks.
func (s situation) switchPlan() []change {
	if changes := s.plan(); len(changes) > 0 || s.choice != registry.Dynamo || !s.switched() {
		return changes
	}
	unrestored := s.unrestored() // they may only be unreachable from here
	return removals(filter(s.fallbacks, func(e entry) bool { return !includes(unrestored, e) }))
}

func (s Switch) side() registry.Side {
	if s.Back {
		return registry.Dynamo
	}
	return registry.KVCluster
}

// observeTraffic returns the deployments that have traffic, as the query servers count it. It comes before the move,
// because a bad switch ends the workers' traffic. It delays no switch back, and none that may be a repair.
func (w *switcher) observeTraffic(ctx context.Context, p verdict) (busy map[string]bool) {
	busy = map[string]bool{}
	fleet := w.surveyor.next(w.table.Take())
	first := map[string]totals{} // by address
	// Traffic that shows in half the time will hardly pause for all of it.
	deadline := time.Now().Add(w.ConfirmTimeout / 2)
	for waiting := !w.Back; waiting && ctx.Err() == nil && time.Now().Before(deadline); time.Sleep(surveyEvery) {
		waiting = false
		for group, probed := range p.probes {
			name := api.DeploymentOf(group)
			for _, server := range filter(fleet.indexers[group].servers, probed.serves) {
				now, _ := inquire(ctx, server.address(), topicTraffic) // without a count, the switch stays unconfirmed
				if first[server.address()] == nil {
					first[server.address()] = now
				}
				busy[name] = busy[name] || now[group] > first[server.address()][group]
			}
			waiting = waiting || !busy[name] && slices.ContainsFunc(fleet.indexers[group].records, probed.mayServe)
		}
	}
	return busy
}

func (p verdict) byDeployment() map[string]verdict {
	parts := map[string]verdict{}
	for group, probed := range p.probes {
		name := api.DeploymentOf(group)
		if parts[name].probes == nil {
			parts[name] = verdict{probes: map[string]probes{}}
		}
		parts[name].probes[group] = probed
	}
	return parts
}

// addresses lists the query servers of the verdict's groups that report a given reach, and have a record or are
// locked out. Sidecars and components share an address, which one query confirms.
func (p verdict) addresses(fleet *fleet, reach registry.Reach) string {
	reaches := map[string]registry.Reach{}
	for group := range p.probes {
		x := fleet.indexers[group]
		for _, server := range slices.Concat(filter(x.servers, x.hasRecord), x.serversIn(registry.LockedOut)) {
			if reaches[server.address()] != registry.Confirmed {
				reaches[server.address()] = server.Note.Reach
			}
		}
	}
	maps.DeleteFunc(reaches, func(_ string, r registry.Reach) bool { return r != reach })
	return client.Printable(strings.Join(slices.Sorted(maps.Keys(reaches)), ", "))
}

// confirm waits until the frontends have reached each query server, and switches back the deployments with traffic
// in which they do not. It reports whether all are confirmed.
func (w *switcher) confirm(ctx context.Context, p verdict, busy map[string]bool) (confirmed bool, err error) {
	confirmed = true
	waiting, cancel := context.WithTimeout(ctx, w.ConfirmTimeout)
	defer cancel()
	parts := p.byDeployment()
	for _, name := range slices.Sorted(maps.Keys(parts)) {
		part := parts[name]
		fleet := w.surveyor.next(w.table.Take())
		for busy[name] && waiting.Err() == nil && part.addresses(fleet, registry.Unconfirmed) != "" {
			time.Sleep(surveyEvery)
			fleet = w.surveyor.next(w.table.Take())
		}
		if ctx.Err() != nil {
			return false, errors.Join(err, errors.New("interrupted before the switch was confirmed; see kvcluster status, and run kvcluster switch --to dynamo if requests fail"))
		}
		unreached := part.addresses(fleet, registry.Unconfirmed)
		reached := part.addresses(fleet, registry.Confirmed)
		confirmed = confirmed && reached != "" && unreached == ""
		switch {
		case unreached != "" && busy[name]:
			err = errors.Join(err, fmt.Errorf("deployment %.80q has traffic, but no frontend was served at %s. Open that address to the frontends, "+
				"allow connections back to them (also in --allow-frontends), or raise --confirm-timeout if requests are rare. %s", name, unreached, w.undo(ctx, fleet, part)))
		case unreached != "":
			fmt.Fprintf(w.Out, "The switch of %.80q is unconfirmed, because no frontend has queried %s yet. Send some requests, and see kvcluster status.\n", name, unreached)
		}
	}
	return confirmed, err
}

// undo switches a deployment back, and describes the result.
func (w *switcher) undo(ctx context.Context, fleet *fleet, p verdict) string {
	for group, probed := range p.probes {
		if _, err := fleet.indexers[group].usableTheirs(probed); err != nil {
			return fmt.Sprintf("The switch cannot be undone: %v", err)
		}
	}
	back := switcher{Switch: Switch{Back: true, Drain: w.Drain}, backend: w.backend, table: w.table, surveyor: w.surveyor}
	if err := back.move(ctx, p); err != nil {
		return fmt.Sprintf("The switch could not be undone, so run kvcluster switch --to dynamo: %v", err)
	}
	return "The switch was undone, and Dynamo's indexer receives its queries"
}
