package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

// verdict is the result of the checks before a switch.
type verdict struct {
	probes      map[string]probes // by routing group
	comparisons []comparison
	overridden  error // the failed comparisons that Force accepts
}

// awaitChecks repeats the checks, because the other side has often just been started.
func (w *switcher) awaitChecks(ctx context.Context) (verdict, error) {
	began, shown := time.Now(), ""
	for w.table.Snapshot().Listed.IsZero() && time.Since(began) < writeTimeout {
		time.Sleep(surveyEvery)
	}
	for {
		p, err := w.check(ctx)
		switch {
		case ctx.Err() != nil:
			return verdict{}, errors.New("interrupted")
		case err == nil || errors.Is(err, errRefused) || time.Since(began) >= w.Wait:
			return p, err
		case err.Error() != shown:
			shown = err.Error()
			fmt.Fprintln(w.Out, "Waiting:", shown)
		}
		time.Sleep(refreshEvery)
	}
}

// check goes on after a failure, so that every model is compared.
func (w *switcher) check(ctx context.Context) (p verdict, err error) {
	s := w.table.Snapshot()
	if s.Err != nil {
		return p, fmt.Errorf("cannot read Dynamo's discovery; check DYN_DISCOVERY_BACKEND and its settings: %w", s.Err)
	}
	fleet := w.surveyor.next(w.table.Take())
	p = verdict{probes: map[string]probes{}}
	for _, group := range slices.Sorted(maps.Keys(fleet.groups)) {
		x := fleet.indexers[group]
		if !fleet.groups[group].queried() && !slices.ContainsFunc(slices.Concat(x.records, x.fallbacks), entry.theirs) {
			continue
		}
		if failure := w.checkGroup(ctx, fleet, group, &p); failure != nil {
			err = errors.Join(err, fmt.Errorf("%.80q: %w", group, failure))
		}
	}
	if err == nil && len(p.probes) == 0 {
		return p, errors.New("cannot switch: " + noWorkers)
	}
	return p, err
}

func (w *switcher) checkGroup(ctx context.Context, fleet *fleet, group string, p *verdict) error {
	x := fleet.indexers[group]
	if x.conflict != "" {
		return errors.New(x.conflict + "; or exclude that namespace with DYN_NAMESPACE")
	}
	models := fleet.baseModels(group)
	probed := w.probe(ctx, slices.Concat(x.servers, x.records, x.displaced()), models)
	p.probes[group] = probed
	ours, ourErr := x.usableServers(probed, w.Force)
	theirs, theirErr := x.usableTheirs(probed)
	err := ourErr
	old := filter(x.records, entry.theirs)
	if w.Back {
		err = theirErr
		old = filter(x.records, entry.ours)
	}
	if err != nil || !fleet.groups[group].queried() {
		return err
	}
	err = x.checkOwners(theirs, os.Geteuid(), w.Back)
	// If no indexer of the old side works, requests may be failing, and any scores are better.
	alone := len(ours) == 0 || len(theirs) == 0
	urgent := alone && !w.DryRun && !slices.ContainsFunc(old, probed.mayServe)
	for _, model := range models {
		c := comparison{indexGroup: indexGroup{group, model}, skipped: "only one side serves it"}
		if !urgent {
			c = w.compare(ctx, fleet, c.indexGroup, ours, theirs)
			err = errors.Join(err, c.verdict(w.Back))
		}
		p.comparisons = append(p.comparisons, c)
	}
	if w.Force {
		p.overridden = errors.Join(p.overridden, err)
		return nil
	}
	return err
}

// usableServers returns the query servers that can take the queries, or why there are none.
func (x indexers) usableServers(probed probes, evenLoading bool) ([]entry, error) {
	loaded := x.serversIn(registry.Loaded, registry.ShadowLoaded)
	loading := filter(x.serversIn(registry.Loading, registry.ShadowLoading), probed.serves)
	switch usable := filter(loaded, probed.serves); {
	case len(usable) > 0:
		return usable, nil
	case len(loading) > 0 && evenLoading:
		return loading, nil
	case len(loading) > 0:
		return nil, errors.New("kvcluster has not loaded the workers' caches yet; see kvcluster status")
	case len(x.serversIn(registry.LockedOut)) > 0:
		return nil, errors.New("the frontends have not reached the query server; see kvcluster status, and restart it")
	}
	return nil, cmp.Or(probed.failures(filter(x.servers, probed.mayServe)),
		errors.New("no query server runs; start kvcluster dynamo --shadow with the same environment"))
}

// usableTheirs returns Dynamo's working indexers, and why they cannot take the queries. One that lost its record in
// an earlier switch has kept following the workers.
func (x indexers) usableTheirs(probed probes) ([]entry, error) {
	announced := filter(x.records, entry.theirs)
	all := distinct(slices.Concat(announced, x.displaced()))
	usable := filter(all, probed.serves)
	switch failure := probed.failures(announced); {
	case errors.Is(failure, errRefused):
		return usable, fmt.Errorf("%w. Its share of the requests fails: run kvcluster switch --to kvcluster, and restart it while no adapter is loaded", failure)
	case len(usable) > 0:
		return usable, nil
	case errors.Is(probed.failures(all), errRefused):
		return nil, fmt.Errorf("%w; restart it while no adapter is loaded", probed.failures(all))
	}
	return nil, cmp.Or(probed.failures(filter(all, probed.mayServe)), errors.New("no indexer of Dynamo runs; start python -m dynamo.router --serve-indexer"))
}

// checkOwners refuses a switch that could not be reversed. Dynamo's indexer can renew only a file that it owns, and only
// its user or root can give it one.
func (x indexers) checkOwners(theirs []entry, uid int, back bool) error {
	writers := []registry.Owner{registry.OwnerOf(uid)}
	for _, e := range x.servers {
		if !back {
			writers = append(writers, e.Target().Owner)
		}
	}
	for _, e := range theirs {
		for _, writer := range writers {
			if owner := e.Target().Owner; !writer.MayWriteFor(owner) {
				return fmt.Errorf("the file of Dynamo's indexer belongs to %v, so %v could not return it; run kvcluster switch and kvcluster dynamo as that user or as root", owner, writer)
			}
		}
	}
	return nil
}

// printTraffic reads the records again, because the checks take time.
func (w *switcher) printTraffic(p verdict) {
	fleet := w.surveyor.next(w.table.Take())
	for _, group := range slices.Sorted(maps.Keys(p.probes)) {
		fmt.Fprintf(w.Out, "%s: %s\n", client.Printable(group), fleet.indexers[group].traffic(p.probes[group], fleet.choice(group)))
	}
}

// traffic says who gets the queries. Frontends divide them evenly among the records.
func (x indexers) traffic(probed probes, choice registry.Side) string {
	all := len(x.records)
	ours := len(filter(x.records, entry.ours))
	arriving := slices.ContainsFunc(x.serversIn(registry.Loading, registry.Loaded), probed.serves) && choice != registry.Dynamo
	var text string
	switch {
	case all == 0:
		return "no indexer is announced, so all requests fail."
	case ours == all:
		text = "kvcluster receives all queries now."
	case ours > 0:
		text = fmt.Sprintf("kvcluster receives %d in %d queries now, and Dynamo's indexer the rest.", ours, all)
	case arriving:
		text = "Dynamo's indexer receives all queries now, but a query server that is no shadow will take some once it is ready."
	default:
		text = "Dynamo's indexer receives all queries now."
	}
	if broken := all - len(filter(x.records, probed.serves)); broken > 0 {
		text += fmt.Sprintf(" %d %% go to an indexer that has failed a test query.", 100*broken/all)
	}
	return text
}
