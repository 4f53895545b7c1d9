package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

type removal struct {
	worker api.Worker
	reason string
}

// reconcile applies the difference between the pods and the worker list. One refused worker
// does not hold up the others.
func (d *Discoverer) reconcile(ctx context.Context) error {
	workers, err := d.index.Workers(ctx)
	if err != nil {
		return fmt.Errorf("list workers: %w", err)
	}
	// Drains go first, because a terminating pod has little time. A cluster that refuses them
	// during an upgrade must still get its registrations.
	drains := d.updateDrains(ctx, workers)
	return errors.Join(drains, d.updateRegistrations(ctx, workers))
}

func (d *Discoverer) updateRegistrations(ctx context.Context, workers []api.Worker) error {
	// An older cluster gets the workers without the option. The error makes reconcile retry, so
	// they are registered again after the upgrade.
	var unsupported error
	if d.wantsNoFullReports() {
		unsupported = d.index.RequireFeature(ctx, api.FeatureNoFullReports)
		if unsupported != nil && !errors.Is(unsupported, client.ErrUnsupported) {
			return fmt.Errorf("check for %s: %w", noFullReports, unsupported)
		}
	}
	removals, additions := d.plan(workers, unsupported != nil)
	return errors.Join(unsupported, d.applyPlan(ctx, removals, additions))
}

func (d *Discoverer) wantsNoFullReports() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.engines {
		if e.settings.noFullReports {
			return true
		}
	}
	return false
}

// wanted returns the ranks to register. An old cluster does not know NoFullReports.
func (e *engine) wanted(oldCluster bool) []client.Registration {
	ranks := slices.Clone(e.ranks)
	for i := range ranks {
		ranks[i].NoFullReports = ranks[i].NoFullReports && !oldCluster
	}
	return ranks
}

func (d *Discoverer) applyPlan(ctx context.Context, removals []removal, additions []client.Registration) error {
	var first error
	// Removals go first, because a new pod may have the IP of a deleted one.
	for _, r := range removals {
		if slices.Contains(r.worker.DrainedBy, api.ByOperator) {
			d.carried[r.worker.Instance] = true
		}
		err := d.index.Unregister(ctx, r.worker.Instance, r.worker.Model)
		switch {
		case err == nil:
			d.log.Info("unregistered", "worker", r.worker.Instance, "reason", r.reason)
		case !errors.Is(err, client.ErrNotFound):
			return fmt.Errorf("unregister %s: %w", r.worker.Instance, err)
		}
	}
	failed := 0
	for _, r := range additions {
		_, err := d.index.Register(ctx, r)
		if err == nil {
			d.log.Info("registered", "worker", r.Instance, "rank", r.Rank, "model", r.Model, "endpoint", r.Endpoint)
			if d.updateDrain(ctx, api.Worker{Instance: r.Instance}) != nil {
				d.notify() // the next round repeats it, and reports the error
			}
			continue
		}
		failed++
		first = cmp.Or(first, fmt.Errorf("register %s rank %d: %w", r.Instance, r.Rank, err))
		if refused, ok := errors.AsType[*client.Error](err); !ok || refused.Status >= 500 {
			break // the index is unavailable
		}
	}
	if failed > 1 {
		return fmt.Errorf("%w (and %d more ranks)", first, failed-1)
	}
	return first
}

func (d *Discoverer) plan(workers []api.Worker, oldCluster bool) (removals []removal, additions []client.Registration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	kept := map[api.ID]api.Worker{}
	for _, w := range workers {
		if reason := d.obsoleteLocked(w, oldCluster); reason != "" {
			removals = append(removals, removal{w, reason})
		} else {
			kept[w.Instance] = w
		}
	}
	for _, id := range slices.Sorted(maps.Keys(d.engines)) {
		for _, r := range d.engines[id].wanted(oldCluster) {
			if _, ok := kept[r.Instance].Listeners[fmt.Sprint(r.Rank)]; !ok {
				additions = append(additions, r)
			}
		}
	}
	return removals, additions
}

// obsoleteLocked returns the reason to unregister a worker, or "" to keep it.
func (d *Discoverer) obsoleteLocked(w api.Worker, oldCluster bool) string {
	namespace, owned := d.namespaceOf(w.Instance)
	if d.cfg.Namespaces[0] == AllNamespaces {
		namespace = AllNamespaces
	}
	e := d.engines[podOf(w.Instance)]
	switch {
	case !owned:
		return ""
	case !slices.Contains(d.cfg.Namespaces, namespace):
		return "its namespace is no longer watched"
	case !d.listed[namespace]:
		return ""
	case e == nil:
		return "its pod was deleted, has ended or no longer matches the selector"
	case e.ip != "" && !registeredAt(w, e.ip):
		return "its pod has a new IP"
	case e.ranks != nil && !matches(w, e.wanted(oldCluster)):
		return "its settings changed"
	}
	return ""
}

func registeredAt(w api.Worker, ip string) bool {
	for _, l := range w.Listeners {
		// An engine may report publishers on other hosts, but it always serves from its pod.
		if u, err := url.Parse(cmp.Or(l.ServingURL, l.Endpoint)); err == nil && u.Hostname() == ip {
			return true
		}
	}
	return false
}

// matches reports whether every registered rank is wanted as it is.
func matches(w api.Worker, ranks []client.Registration) bool {
	ranks = slices.DeleteFunc(slices.Clone(ranks), func(r client.Registration) bool { return r.Instance != w.Instance })
	if len(ranks) == 0 {
		return false
	}
	if r := ranks[0]; w.Model != r.Model || w.Group != r.Group || w.BlockSize != r.BlockSize {
		return false
	}
	wanted := map[string]api.Registration{}
	for _, r := range ranks {
		wanted[fmt.Sprint(r.Rank)] = r.Registration
	}
	for rank, l := range w.Listeners {
		want, ok := wanted[rank]
		if !ok {
			// The index adds ranks that appear in the stream of a registered one. l.Discovered
			// cannot tell, because it is unset during a failover.
			ok = slices.ContainsFunc(ranks, func(r client.Registration) bool { return r.Endpoint == l.Endpoint })
			want = l.Registration
		}
		if !ok || l.Registration != want {
			return false
		}
	}
	return true
}
