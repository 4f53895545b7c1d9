package dynamo

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/dynamo/registry"
)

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
