package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"sync"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/workerfile"
)

type removal struct {
	worker api.Worker
	reason string
}

// addition is a server with its missing ranks, or with the reason why it can have none.
type addition struct {
	server
	role                   string
	registered, hasStandIn bool
	storedReason           string // that of the present stand-in
}

// reconcile applies the difference between the pods and the worker list. One refused worker
// does not hold up the others.
func (d *Discoverer) reconcile(ctx context.Context) error {
	workers, err := d.index.Registrations(ctx)
	if err != nil {
		return fmt.Errorf("list workers: %w", err)
	}
	// Drains go first, because a terminating pod has little time. A failed drain holds up no registration.
	drains := d.updateDrains(ctx, workers)
	return errors.Join(drains, d.updateRegistrations(ctx, workers))
}

func (d *Discoverer) updateRegistrations(ctx context.Context, workers []api.Worker) error {
	removals, additions := d.plan(workers)
	err := d.applyPlan(ctx, removals, additions)
	return errors.Join(err, d.addNotices(ctx, workers))
}

func (d *Discoverer) applyPlan(ctx context.Context, removals []removal, additions []addition) error {
	// Removals go first, because a new pod may have the IP of a deleted one.
	if err := workerfile.ChangeAll(slices.Values(removals), func(r removal) error { return d.remove(ctx, r) }); err != nil {
		return err
	}
	var mu sync.Mutex
	var failures []error
	add := func(a addition) error {
		err := d.add(ctx, a)
		if err != nil {
			mu.Lock()
			defer mu.Unlock()
			failures = append(failures, err)
		}
		if refused(err) {
			return nil
		}
		return err
	}
	for _, stage := range replacementsFirst(additions, removals) {
		if workerfile.ChangeAll(slices.Values(stage), add) != nil {
			break
		}
	}
	if len(failures) > 1 {
		return fmt.Errorf("%w (and %d more workers)", failures[0], len(failures)-1)
	}
	return cmp.Or(failures...)
}

func (d *Discoverer) remove(ctx context.Context, r removal) error {
	d.mu.Lock()
	d.carryDrainLocked(r.worker)
	d.mu.Unlock()
	err := d.index.Unregister(ctx, r.worker.Instance, r.worker.Model)
	switch {
	case err == nil:
		d.log.Info("unregistered", "worker", r.worker.Instance, "reason", r.reason)
	case !errors.Is(err, client.ErrNotFound):
		return fmt.Errorf("unregister %s: %w", r.worker.Instance, err)
	}
	return nil
}

// replacementsFirst keeps a changed server from losing its place to a new one, in an index without memory for both.
func replacementsFirst(additions []addition, removals []removal) (stages [][]addition) {
	removed := map[api.ID]bool{}
	for _, r := range removals {
		removed[serverOf(r.worker.Instance)] = true
	}
	var replacements, others []addition
	for _, a := range additions {
		if removed[a.base.Instance] {
			replacements = append(replacements, a)
		} else {
			others = append(others, a)
		}
	}
	return [][]addition{replacements, others}
}

func (d *Discoverer) carryDrainLocked(w api.Worker) {
	if slices.Contains(w.DrainedBy, api.ByOperator) {
		d.carried[serverOf(w.Instance)] = true
	}
}

func (d *Discoverer) register(ctx context.Context, r client.Registration, role string) (err error) {
	if role == "" {
		_, err = d.index.Register(ctx, r)
	} else {
		err = d.index.Post(ctx, "/register", struct {
			client.Registration
			Type string `json:"type"`
		}{r, role}, nil)
	}
	if err != nil {
		return fmt.Errorf("register %s rank %d: %w", r.Instance, r.Rank, err)
	}
	if d.updateDrain(ctx, api.Worker{Instance: r.Instance}) != nil {
		d.notify() // the next round repeats it, and reports the error
	}
	return nil
}

func (d *Discoverer) plan(workers []api.Worker) (removals []removal, additions []addition) {
	d.mu.Lock()
	defer d.mu.Unlock()
	type group struct{ model, name string }
	kept, blockSizes := map[api.ID]api.Worker{}, map[group]uint32{}
	for _, standIns := range []bool{false, true} { // a stand-in depends on whether its server is kept
		for _, w := range workers {
			if w.IsStandIn() != standIns {
				continue
			}
			if reason := d.obsoleteLocked(w, kept); reason != "" {
				removals = append(removals, removal{w, reason})
			} else {
				kept[w.Instance], blockSizes[group{w.Model, w.Group}] = w, w.BlockSize
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(d.engines)) {
		for _, s := range d.engines[id].servers {
			w, registered := kept[s.base.Instance]
			standIn, hasStandIn := kept[s.base.Instance+standInSuffix]
			s.ranks = missing(w, s.ranks)
			g := group{s.base.Model, s.base.Group}
			switch size := cmp.Or(blockSizes[g], s.base.BlockSize); {
			case registered && len(s.ranks) == 0:
				continue
			case s.unindexable != "":
			case size != s.base.BlockSize:
				s.unindexable = fmt.Sprintf("its blocks have %d tokens; it gets scores once the workers with blocks of %d are gone", s.base.BlockSize, size)
			default:
				blockSizes[g] = size
				d.carryDrainLocked(standIn)
			}
			additions = append(additions, addition{
				server:       s,
				role:         d.engines[id].role,
				registered:   registered,
				hasStandIn:   hasStandIn,
				storedReason: standIn.Listeners["0"].UnindexedReason,
			})
		}
	}
	return removals, additions
}

// obsoleteLocked returns the reason to unregister a worker, or "" to keep it.
func (d *Discoverer) obsoleteLocked(w api.Worker, kept map[api.ID]api.Worker) string {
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
		return "its pod was deleted, has ended, is an encoder or no longer matches the selector"
	case w.Group == api.RefusedGroup && e.fault == "":
		return "its pod no longer has that fault"
	case w.Group == api.RefusedGroup:
		return ""
	case e.ip != "" && !registeredAt(w, e.ip):
		return "its pod has a new IP"
	case w.IsStandIn():
		return e.obsoleteStandIn(w, kept)
	case e.servers != nil && !slices.ContainsFunc(e.servers, func(s server) bool { return s.keeps(w) }):
		return "its settings changed"
	case e.servers != nil && e.prefill() != (w.Role() == api.RolePrefill): // a decode label is not worth the worker's blocks
		return "its role changed"
	}
	return ""
}

// keeps reports whether w is the server's worker. Events that seem unusable may be a failed request.
func (s server) keeps(w api.Worker) bool {
	if s.unindexable != "" {
		return w.Instance == s.base.Instance && w.Model == s.base.Model && w.Group == s.base.Group
	}
	return matches(w, s.ranks)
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

// matches reports whether every registered rank is wanted as it is, apart from the fields that change in place.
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
		want = want.WithReportOf(l.Registration)
		want.PullAddress = l.PullAddress
		if !ok || l.Registration != want {
			return false
		}
	}
	return true
}

// updateDrains stops at the first error, because its cause is the index and not one worker.
func (d *Discoverer) updateDrains(ctx context.Context, workers []api.Worker) error {
	d.mu.Lock()
	maps.DeleteFunc(d.carried, func(id api.ID, _ bool) bool { return d.engines[podOf(id)] == nil })
	d.mu.Unlock()
	return workerfile.ChangeAll(slices.Values(workers), func(w api.Worker) error {
		if err := d.updateDrain(ctx, w); err != nil && !errors.Is(err, client.ErrNotFound) {
			return fmt.Errorf("change the drain of %s: %w", w.Instance, err)
		}
		return nil
	})
}

// updateDrain makes discovery's drain of a worker follow its pod. It never undoes an operator's drain.
func (d *Discoverer) updateDrain(ctx context.Context, w api.Worker) error {
	reason, known := d.unroutable(w.Instance)
	if !known || w.Group == api.RefusedGroup {
		return nil
	}
	if err := d.restoreDrain(ctx, w.Instance); err != nil {
		return err
	}
	switch drained := slices.Contains(w.DrainedBy, api.ByDiscovery); {
	case reason != "" && !drained:
		if _, err := d.index.Drain(ctx, w.Instance, api.ByDiscovery); err != nil {
			return err
		}
		d.log.Info("drained", "worker", w.Instance, "reason", reason)
	case reason == "" && drained:
		if _, err := d.index.Undrain(ctx, w.Instance, api.ByDiscovery); err != nil {
			return err
		}
		d.log.Info("undrained", "worker", w.Instance, "reason", "its pod is ready")
	}
	return nil
}

// restoreDrain repeats an operator's drain of the worker that this one replaces.
func (d *Discoverer) restoreDrain(ctx context.Context, worker api.ID) error {
	d.mu.Lock()
	carried := d.carried[serverOf(worker)]
	d.mu.Unlock()
	if !carried {
		return nil
	}
	if _, err := d.index.Drain(ctx, worker, api.ByOperator); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.carried, serverOf(worker))
	return nil
}

func (d *Discoverer) unroutable(id api.ID) (reason string, known bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if e := d.engines[podOf(id)]; e != nil {
		return e.unroutable, true
	}
	return "", false
}
