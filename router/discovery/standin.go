package discovery

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// Routers learn of pods only from the index. A server that the index cannot take therefore gets a
// stand-in (api.UnindexedGroup): one without usable events, one that the index refuses, and one
// whose block size differs from that of its model's other workers, as during a rollout.
//
// A stand-in has an ID of its own, so that it can stay until its server is registered.
const standInSuffix = api.StandInSuffix

// serverOf returns the ID under which the server of a worker or stand-in is indexed.
func serverOf(worker api.ID) api.ID { return api.ID(strings.TrimSuffix(string(worker), standInSuffix)) }

func standInFor(r client.Registration) client.Registration {
	return client.Registration{
		Instance: r.Instance + standInSuffix, Model: r.Model, Group: api.UnindexedGroup(r.Group), BlockSize: 1,
		Registration: api.Registration{Endpoint: api.UnindexedEndpoint + string(r.Instance), ServingURL: r.ServingURL},
	}
}

// obsoleteStandIn returns the reason to unregister the stand-in w of a pod that still exists, or "".
func (e *engine) obsoleteStandIn(w api.Worker, kept map[api.ID]api.Worker) string {
	if _, indexed := kept[serverOf(w.Instance)]; indexed {
		return "its engine is indexed now"
	}
	stands := func(s server) bool { return matches(w, []client.Registration{standInFor(s.base)}) }
	if e.servers != nil && (!slices.ContainsFunc(e.servers, stands) || e.prefill() != (w.Role() == api.RolePrefill)) {
		return "its settings changed"
	}
	return ""
}

// addStandIn registers the stand-in of a, or changes its reason in place. It does nothing if a cannot be served.
func (d *Discoverer) addStandIn(ctx context.Context, a addition, why string) error {
	standIn := standInFor(a.base)
	standIn.UnindexedReason = storedReason(why)
	upToDate := a.hasStandIn && standIn.UnindexedReason == a.storedReason
	if upToDate || a.base.ServingURL == "" {
		return nil
	}
	if err := d.register(ctx, standIn, a.role); err != nil {
		return err
	}
	d.log.Warn("engine is served without cache scores, by conversation and load", "worker", a.base.Instance, "model", a.base.Model, "reason", why)
	return nil
}

// storedReason returns a text that fits a registration, and survives JSON.
func storedReason(why string) string { return strings.ToValidUTF8(fmt.Sprintf("%.1000s", why), "?") }

// missingNotices returns the stand-ins in api.RefusedGroup that the index lacks, or has with another reason.
func (d *Discoverer) missingNotices(workers []api.Worker) (notices []client.Registration) {
	stored := map[api.ID]string{}
	for _, w := range workers {
		if w.Group == api.RefusedGroup {
			stored[w.Instance] = w.Listeners["0"].UnindexedReason
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for pod, e := range d.engines {
		id := pod + ":refused"
		if reason := storedReason(e.fault); reason != "" && reason != stored[id] {
			notices = append(notices, client.Registration{
				Instance:     id,
				Model:        "unknown",
				Group:        api.RefusedGroup,
				BlockSize:    1,
				Registration: api.Registration{Endpoint: api.UnindexedEndpoint + string(id), UnindexedReason: reason},
			})
		}
	}
	return notices
}

// addNotices makes the faults of pods visible in the worker list. It stops at the first error, whose cause is the index.
func (d *Discoverer) addNotices(ctx context.Context, workers []api.Worker) error {
	for _, notice := range d.missingNotices(workers) {
		if _, err := d.index.Register(ctx, notice); err != nil {
			return fmt.Errorf("register %s: %w", notice.Instance, err)
		}
	}
	return nil
}

// add registers the missing ranks of a server, or else its stand-in.
func (d *Discoverer) add(ctx context.Context, a addition) error {
	if a.unindexable != "" {
		return d.addStandIn(ctx, a, a.unindexable)
	}
	for i, r := range a.ranks {
		if err := d.register(ctx, r, a.role); err != nil {
			if i == 0 && !a.registered && refused(err) {
				err = errors.Join(err, d.addStandIn(ctx, a, "the index refuses it: "+err.Error()))
			}
			return err
		}
		d.log.Info("registered", "worker", r.Instance, "rank", r.Rank, "model", r.Model, "endpoint", r.Endpoint)
	}
	if a.hasStandIn {
		d.notify() // the next round unregisters it
	}
	return nil
}

// refused tells an error of one registration from an index that is unavailable.
func refused(err error) bool {
	e, ok := errors.AsType[*client.Error](err)
	return ok && e.Status < http.StatusInternalServerError
}
