package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/shard/catalog"
	"github.com/kvcluster/kvcluster/transport"
)

// faultPolls is how long a stream may fail beside a responding engine before that is logged. The
// index needs a moment to reconnect after the engine's restart.
const faultPolls = 3

// registerPatience is how long an engine that has loaded waits for its registration, before it is served without one.
const registerPatience = 2 * time.Second

// registration is the state of a static engine in the index.
type registration struct {
	// applied is the last report that was acted on. Another process may register the same engine
	// from a later report, so each report changes the index at most once.
	applied    *report
	refusal    string    // why applied is not registered
	faultSince time.Time // when a stream began to fail; zero = none does
	suspect    *report   // the report at faultSince
	drained    bool      // an operator's drain must outlast a new registration
	logged     string    // the last state in the log

	maintainers string     // of its worker, which outlast a new registration too
	lastListed  api.Worker // has the operator's settings
	seenDrained bool       // an operator had drained the worker when it was last listed
	replacing   bool       // this router has unregistered the worker, and not registered it again yet
}

// keepRegistered compares the reports with the worker list until ctx ends.
func (s *Static) keepRegistered(ctx context.Context) {
	var list *client.WorkerList
	for released, failing := false, false; ; {
		reports := s.reports()
		var err error
		register := func() {
			if !released { // first, because a dropped worker may have the ID or the model of a listed one
				err = s.releaseDropped(ctx)
				released = err == nil
			}
			if released {
				list, err = s.index.RoutingWorkers(ctx, s.cfg.Group, list)
			}
			if err == nil {
				list, err = s.reconcile(ctx, list, reports)
			}
		}
		served := reports
		transport.WhileSlow(registerPatience, register, func() {
			served = s.reports()
			s.publish(served)
		})
		if ctx.Err() != nil {
			return
		}
		if err != nil && !failing {
			s.log.Warn("cannot register the engines; serving them without cache scores, and retrying", "error", err)
		}
		failing = err != nil
		s.publish(served)
		select {
		case <-ctx.Done():
			return
		case <-s.described:
			list = nil                                             // the list's version does not cover event endpoints
			transport.Sleep(ctx, min(minRetryDelay, s.cfg.Poll/2)) // batches engines that load together
		case <-time.After(s.cfg.Poll):
		}
	}
}

// Release is Run for a router without engine URLs. It returns once the workers of an earlier command line are released.
func (s *Static) Release(ctx context.Context) {
	for {
		err := s.releaseDropped(ctx)
		if err == nil || refused(err) || transport.Sleep(ctx, s.cfg.Poll) != nil {
			return
		}
	}
}

// releaseDropped takes this router from the maintainers of the workers that have left its command line, in any group.
// It runs only at the start, so that two routers with one name cannot keep undoing each other's work.
func (s *Static) releaseDropped(ctx context.Context) error {
	workers, err := s.index.Registrations(ctx)
	if err != nil {
		return err
	}
	for _, w := range workers {
		others, dropped := s.dropped(w)
		if !dropped {
			continue
		}
		if err := s.release(ctx, w, others); refused(err) {
			s.log.Warn("cannot release an engine that has left the command line; run kvcluster unregister", "worker", w.Instance, "error", err)
		} else if err != nil {
			return err
		}
	}
	if len(s.engines) > 0 {
		s.logOthers(workers)
	}
	return nil
}

// release leaves a worker to its other maintainers, or unregisters it if there are none.
func (s *Static) release(ctx context.Context, w api.Worker, others string) error {
	if others == "" {
		err := s.index.Unregister(ctx, w.Instance, w.Model)
		if err == nil {
			s.log.Info("unregistered an engine that has left the command line", "worker", w.Instance)
		}
		return err
	}
	for _, r := range registeredRanks(w, firstRank(w).ServingURL) {
		r.Maintainers = others
		if _, err := s.index.Register(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// logOthers points out the workers that get requests although they are not on the command line.
func (s *Static) logOthers(workers []api.Worker) {
	others := slices.DeleteFunc(slices.Clone(workers), func(w api.Worker) bool {
		address := firstRank(w).ServingURL
		return w.Group != s.cfg.Group || address == "" || s.byURL[address] != nil || s.Dropped(w)
	})
	if len(others) > 0 {
		s.log.Info("also routing to workers that are already registered; kvcluster unregister removes them", "workers", len(others), "first", others[0].Instance)
	}
}

// firstRank returns the zero value for a worker without ranks.
func firstRank(w api.Worker) api.Listener {
	if len(w.Listeners) == 0 {
		return api.Listener{}
	}
	return w.Listeners[slices.Min(slices.Collect(maps.Keys(w.Listeners)))]
}

// reconcile returns list, or nil if it has changed the index. An error means that the index is unavailable.
func (s *Static) reconcile(ctx context.Context, list *client.WorkerList, reports []*report) (*client.WorkerList, error) {
	byID, byURL := map[api.ID]api.Worker{}, map[string]api.Worker{}
	for _, w := range list.Workers {
		byID[w.Instance], byURL[firstRank(w).ServingURL] = w, w
	}
	for i, e := range s.engines {
		r := reports[i]
		if r == nil || r.down {
			e.faultSince = time.Time{}
			continue
		}
		w, own := byID[e.id]
		if other, ok := byURL[e.url.String()]; ok && !own { // an operator or pod discovery maintains it
			s.checkStreams(e, r, other)
			continue
		}
		e.remember(w)
		ranks, noEvents := s.wanted(e, r, w)
		switch {
		case own && matches(w, ranks) && len(missing(w, ranks)) == 0 && !e.drained:
			e.applied, e.refusal = r, ""
			s.checkStreams(e, r, w)
		case !own && len(ranks) == 0:
			s.logState(e, r, noEvents)
		case e.applied != r:
			list, e.faultSince = nil, time.Time{}
			err := s.replace(ctx, e, w, ranks)
			if err != nil && !refused(err) && !errors.Is(err, client.ErrExhausted) {
				return nil, err
			}
			e.applied, e.refusal = r, ""
			if err != nil {
				e.refusal = "the index refuses it for now: " + err.Error()
			} else {
				signal(s.changed)
			}
			s.logState(e, r, cmp.Or(noEvents, e.refusal))
		case e.refusal == "":
			signal(e.wake)
		}
	}
	return list, nil
}

// wanted returns the ranks to register, or why there are none. It keeps what an operator has
// added to the existing worker w.
func (s *Static) wanted(e *staticEngine, r *report, w api.Worker) (ranks []client.Registration, noEvents string) {
	if w.Instance == "" && e.replacing { // the index has refused it so far
		w = e.lastListed
	}
	base := client.Registration{Instance: e.id, Group: s.cfg.Group, Model: w.Model, BlockSize: w.BlockSize, Registration: firstRank(w).Registration}
	base = r.Follow(base)
	if base.Model == w.Model && r.unreported {
		return registeredRanks(w, e.url.String()), ""
	}
	if base.BlockSize == 0 || r.noEvents != "" {
		return nil, cmp.Or(r.noEvents, r.WhyNoBlockSize()+"; correct that, or run kvcluster register URL --block-size N")
	}
	base.ServingURL = e.url.String()
	if !catalog.HasMaintainer(base.Maintainers, catalog.OperatorMaintainer) { // Follow keeps that set current
		base.Maintainers = catalog.WithMaintainer(e.maintainers, s.cfg.Maintainer)
	}
	ranks = r.Registrations(base)
	for i, rank := range ranks {
		if l, ok := w.Listeners[fmt.Sprint(rank.Rank)]; ok { // ranks on several hosts have several addresses
			ranks[i].PullAddress = l.PullAddress
		}
	}
	return ranks, ""
}

// remember records what must outlast a new registration of w, which is the zero value if the worker is gone.
// Another router with the same name may have removed it.
func (e *staticEngine) remember(w api.Worker) {
	if w.Instance != "" {
		gotPrompts := firstRank(w).ServingURL != "" // otherwise the role register may have drained it
		e.seenDrained = gotPrompts && slices.Contains(w.DrainedBy, api.ByOperator)
		e.maintainers = maintainersOf(e, w)
		e.lastListed = w
		return
	}
	e.drained = e.drained || e.seenDrained
	if !e.replacing {
		e.maintainers = ""
	}
}

// maintainersOf returns the maintainers of an engine's worker. Routers up to 1.1 named none, but they always
// registered the engine's URL, so a worker without it is an operator's.
func maintainersOf(e *staticEngine, w api.Worker) string {
	first := firstRank(w)
	if first.Maintainers == "" && first.ServingURL != e.url.String() {
		return catalog.UnnamedMaintainer
	}
	return first.Maintainers
}

// registeredRanks returns the ranks that an operator has registered for w, with a serving URL.
func registeredRanks(w api.Worker, servingURL string) (ranks []client.Registration) {
	for key, l := range w.Listeners {
		if rank, err := strconv.ParseUint(key, 10, 32); err == nil && !l.Discovered {
			l.ServingURL = servingURL
			ranks = append(ranks, client.Registration{Instance: w.Instance, Model: w.Model, Group: w.Group, BlockSize: w.BlockSize, Rank: uint32(rank), Registration: l.Registration})
		}
	}
	return ranks
}

// missing returns the ranks that w lacks, or has with another report of their engine, other maintainers or another
// pull address. Registering those changes them in place.
func missing(w api.Worker, ranks []client.Registration) (changed []client.Registration) {
	for _, r := range ranks {
		l, registered := w.Listeners[fmt.Sprint(r.Rank)]
		samePath := r.ModelPath == "" || r.ModelPath == l.ModelPath
		sameCapacity := r.Capacity == 0 || r.Capacity == l.Capacity
		sameReport := samePath && sameCapacity && (l.UntrackedGroups || !r.UntrackedGroups)
		sameMaintainers := r.Maintainers == "" || r.Maintainers == l.Maintainers
		if r.PullAddress == "" && l.PullAddress != "" {
			r.Unset = "pull_address"
		}
		if !registered || !sameReport || !sameMaintainers || r.PullAddress != l.PullAddress {
			changed = append(changed, r)
		}
	}
	return changed
}

// replace changes the worker w, which may be the zero value, to have the given ranks.
func (s *Static) replace(ctx context.Context, e *staticEngine, w api.Worker, ranks []client.Registration) error {
	if w.Instance != "" && !matches(w, ranks) {
		e.drained = e.drained || e.seenDrained
		e.replacing = true
		if err := s.index.Unregister(ctx, w.Instance, w.Model); err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		w = api.Worker{}
	}
	for _, r := range missing(w, ranks) {
		if _, err := s.index.Register(ctx, r); err != nil {
			return err
		}
		e.replacing = false
	}
	if e.drained && len(ranks) > 0 {
		if _, err := s.index.Drain(ctx, e.id, api.ByOperator); err != nil {
			return err
		}
		e.drained = false
	}
	return nil
}

// checkStreams takes a failed stream for a restart, until the engine has confirmed its settings.
func (s *Static) checkStreams(e *staticEngine, r *report, w api.Worker) {
	endpoint := ""
	for _, l := range w.Listeners {
		if fleet.StreamFault(l) != "" && (endpoint == "" || l.Endpoint < endpoint) {
			endpoint = l.Endpoint
		}
	}
	switch {
	case endpoint == "":
		e.faultSince = time.Time{}
		s.logState(e, r, "")
	case e.faultSince.IsZero():
		e.faultSince, e.suspect = time.Now(), r
		signal(e.wake)
	case r != e.suspect && time.Since(e.faultSince) >= faultPolls*s.cfg.Poll:
		s.logState(e, r, fmt.Sprintf("the index cannot read its events at %s; open that port, or change the endpoint in --kv-events-config", endpoint))
	}
}

// logState logs how an engine is served, if that has changed.
func (s *Static) logState(e *staticEngine, r *report, noEvents string) {
	state := fmt.Sprint(r.Model, r.BlockSize, len(r.Sources), noEvents)
	if state == e.logged {
		return
	}
	e.logged = state
	e.noScores.Store(noEvents)
	if noEvents != "" {
		s.log.Warn("engine is served without cache scores, by conversation and load", "engine", e.url.String(), "model", r.Model, "reason", noEvents)
	} else {
		s.log.Info("engine is registered", "engine", e.url.String(), "model", r.Model, "block_size", r.BlockSize, "ranks", len(r.Sources))
	}
}
