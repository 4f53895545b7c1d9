package dynamo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

const (
	// listEvery is how often the registrations are checked while the records do not change.
	listEvery = 2 * time.Second
	// unregisterWait limits the wait for the purge that ends an unregistration, which continues regardless.
	unregisterWait = time.Second
	// concurrentChanges lets Raft commit several registrations at a time.
	concurrentChanges = 8
)

// registrar makes the cluster's registrations equal the fleet. Several query servers do so at once, and each may lag
// behind the others. It therefore removes a rank only if it has seen the rank's publisher come and go, or if a
// list of the records that began after it noticed the rank lacks it. In the second case the rank may belong to another
// discovery that shares the cluster, so it must also be dead and in a deployment of this one, or have been restarted.
//
// It assumes that its own changes take effect, and each poll verifies that by a digest. The nodes therefore send their
// list only after a change that it has not foreseen.
type registrar struct {
	*QueryServer
	list      *client.WorkerList
	have      map[rankKey]registered // the Dynamo ranks of the served namespaces in list, with the changes since
	digest    uint64                 // of have and the other ranks in list
	settled   *fleet                 // for which have needs no change; nil = unknown
	strays    bool                   // have has ranks that are removed if their streams break, which only a list shows
	announced map[uint64]bool        // publishers that were in a fleet, and are still wanted or registered
	noticed   map[uint64]time.Time   // when each other registered publisher was first found
	relisted  time.Time              // when a list was last requested
	measured  time.Time              // when the loads were last measured
}

// registered is a rank as the nodes list it.
type registered struct {
	client.Registration
	broken bool // its stream has an error
}

func (q *QueryServer) register(ctx context.Context) {
	r := &registrar{QueryServer: q}
	round := time.NewTimer(0)
	defer round.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-round.C:
		case <-q.surveyed:
			if r.admit(ctx, q.fleet.Load()) {
				continue
			}
		}
		round.Reset(r.round(ctx))
		time.Sleep(2 * surveyEvery) // so that one round handles many changes
	}
}

// round returns the time until the next.
func (r *registrar) round(ctx context.Context) time.Duration {
	s, fleet := r.table.Snapshot(), r.fleet.Load()
	if s.Err != nil {
		return listEvery / 8
	}
	listed := s.Listed
	if s.Version != fleet.version { // the fleet is not from that list
		listed = time.Time{}
	}
	pending, err := r.reconcile(ctx, fleet, listed)
	if ctx.Err() == nil {
		r.faults.set(faultRegister, err, "cannot register Dynamo's workers")
	}
	switch {
	case err == nil && pending:
		return listEvery / 8
	case err == nil && r.loading(fleet):
		return listEvery / 2
	}
	return listEvery
}

// admit registers the new ranks of a fleet without visiting the others. It reports false if the fleet needs a round.
// A removal always does, because another query server may have replaced the rank since the last poll.
func (r *registrar) admit(ctx context.Context, fleet *fleet) bool {
	arrivals, only := fleet.arrivalsSince(r.settled)
	for key := range arrivals {
		_, taken := r.have[key]
		only = only && !taken
	}
	if !only {
		return false
	}
	for _, rank := range arrivals {
		r.announced[rank.DynamoPublisher] = true
	}
	r.settled = fleet
	// A conflict usually means that another query server was faster. The next round finds what is missing.
	_, _ = each(ctx, arrivals, r.registerRank)
	r.added(arrivals)
	return true
}

// arrivalsSince returns the ranks that an earlier fleet lacks, if the groups and the other ranks are the same.
func (f *fleet) arrivalsSince(old *fleet) (arrivals rankSet, only bool) {
	if old == nil || !maps.Equal(old.indexed, f.indexed) || !maps.EqualFunc(old.groups, f.groups, func(_, _ component) bool { return true }) {
		return nil, false
	}
	arrivals = rankSet{}
	for i, set := range f.ranks {
		if set == old.ranks[i] {
			continue
		}
		kept := 0
		for key, rank := range *set {
			if (*old.ranks[i])[key] == rank {
				kept++
			} else {
				arrivals[key] = rank
			}
		}
		if kept < len(*old.ranks[i]) {
			return nil, false
		}
	}
	return arrivals, true
}

// reconcile reports whether a difference was found, which the next round must confirm as gone.
func (r *registrar) reconcile(ctx context.Context, fleet *fleet, listed time.Time) (pending bool, err error) {
	if err := r.refresh(ctx); err != nil {
		return true, err
	}
	if r.settled == fleet {
		return false, r.measureLoads(ctx, fleet)
	}
	outdated := r.outdated(fleet, listed)
	changed, missing := rankSet{}, rankSet{}
	for key, rank := range fleet.allRanks {
		have, taken := r.have[key]
		lacksDoubt := rank.UntrackedGroups && !have.UntrackedGroups // registering adds it in place
		switch _, freed := outdated[key]; {
		case !taken:
			missing[key] = rank
		case freed || lacksDoubt:
			changed[key] = rank
		}
	}
	dropped, dropErr := each(ctx, outdated, r.unregister)
	for key, rank := range dropped {
		delete(r.have, key)
		r.expect(rank, fleet.indexed)
	}
	// A conflict with another query server is gone by the next round, before it counts as a fault.
	// Changed ranks go first, so that a restarted one keeps its place in a cluster without memory for a further rank.
	replaced, replaceErr := each(ctx, changed, r.registerRank)
	r.added(replaced)
	added, addErr := each(ctx, missing, r.registerRank)
	r.added(added)
	r.settled, pending = fleet, len(changed)+len(missing)+len(outdated)+len(r.noticed) > 0
	if pending {
		r.settled = nil
	}
	return pending, errors.Join(cmp.Or(dropErr, replaceErr, addErr), r.measureLoads(ctx, fleet))
}

func (r *registrar) added(ranks rankSet) {
	for key, rank := range ranks {
		r.have[key] = registered{Registration: rank}
		r.expect(rank, *r.blockSizes.Load())
	}
}

// expect notes that a rank comes or goes. Unless its group is among the lasting ones, the block sizes need a new list.
func (r *registrar) expect(rank client.Registration, lasting map[indexGroup]uint32) {
	r.digest ^= digestOf(rank)
	if r.list != nil && lasting[indexGroup{rank.Group, rank.Model}] == rank.BlockSize {
		r.list = new(client.WorkerList) // without the tag, which would hide a failed change
	} else {
		r.list = nil
	}
}

func digestOf(r client.Registration) uint64 {
	return catalog.Registration{
		Worker: string(r.Instance), Rank: r.Rank, Group: catalog.GroupKey{Model: r.Model, RoutingGroup: r.Group}, BlockSize: r.BlockSize,
		Endpoint: r.Endpoint, ReplayEndpoint: r.Replay, DynamoPublisher: r.DynamoPublisher, DynamoRecoveryPath: r.DynamoRecoveryPath,
	}.Digest()
}

// each returns the ranks whose change has succeeded, and the first error.
func each(ctx context.Context, ranks rankSet, change func(context.Context, client.Registration) error) (rankSet, error) {
	var changes errgroup.Group
	changes.SetLimit(concurrentChanges)
	var mu sync.Mutex
	done := rankSet{}
	for key, rank := range ranks {
		changes.Go(func() error {
			if err := change(ctx, rank); err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			done[key] = rank
			return nil
		})
	}
	return done, changes.Wait()
}

func (r *registrar) poll(ctx context.Context) (*client.WorkerList, error) {
	if r.list == nil || r.strays || len(r.noticed) > 0 {
		return r.cfg.Control.AllRoutingWorkers(ctx, r.list)
	}
	return r.cfg.Control.AllRoutingWorkersUnless(ctx, r.list, r.digest)
}

func (r *registrar) refresh(ctx context.Context) error {
	list, err := r.poll(ctx)
	if err != nil || list == r.list {
		return err
	}
	r.have, r.digest, r.settled = map[rankKey]registered{}, 0, nil
	sizes := map[indexGroup]uint32{}
	for _, w := range list.Workers {
		namespace, _, _ := strings.Cut(w.Group, "/")
		served := r.cfg.Serves(namespace)
		if served {
			sizes[indexGroup{w.Group, w.Model}] = w.BlockSize
		}
		for key, l := range w.Listeners {
			number, err := strconv.ParseUint(key, 10, 32)
			rank := client.Registration{Instance: w.Instance, Model: w.Model, Group: w.Group, BlockSize: w.BlockSize, Rank: uint32(number), Registration: l.Registration}
			r.digest ^= digestOf(rank)
			if err == nil && served && l.DynamoPublisher != 0 {
				r.have[rankKey{w.Instance, rank.Rank}] = registered{rank, l.LastError != ""}
			}
		}
	}
	r.list, list.Workers = list, nil // only its tag is needed again
	r.blockSizes.Store(&sizes)
	return nil
}

// outdated returns the registrations that are known to be wrong. listed is when the fleet's list of records began.
func (r *registrar) outdated(fleet *fleet, listed time.Time) rankSet {
	announced, noticed, outdated := map[uint64]bool{}, map[uint64]time.Time{}, rankSet{}
	for _, rank := range fleet.allRanks {
		announced[rank.DynamoPublisher] = true
	}
	relist, deployments := false, map[string]bool{}
	for group := range fleet.groups {
		deployments[api.DeploymentOf(group)] = true
	}
	r.strays = false
	for key, have := range r.have {
		rank, id, wanted := have.Registration, have.DynamoPublisher, fleet.rank(key)
		wanted.UntrackedGroups = rank.UntrackedGroups // it needs no new incarnation
		restarted := wanted.Group == rank.Group
		switch since, ok := r.noticed[id]; {
		case wanted == rank:
		case announced[id] || r.announced[id]:
			announced[id], outdated[key] = true, rank
		case !restarted && !(have.broken && deployments[api.DeploymentOf(rank.Group)]):
			r.strays = r.strays || deployments[api.DeploymentOf(rank.Group)]
		case ok && listed.After(since):
			announced[id], outdated[key] = true, rank
		case ok:
			noticed[id] = since
			relist = relist || r.relisted.Before(since) && time.Since(since) > listEvery/2 // usually the watch brings it first
		default:
			noticed[id] = time.Now()
		}
	}
	if relist && !listed.Before(r.relisted) {
		r.relisted = time.Now()
		r.table.Relist()
	}
	r.announced, r.noticed = announced, noticed
	return outdated
}

func (r *registrar) registerRank(ctx context.Context, rank client.Registration) error {
	if err := r.cfg.Control.Post(ctx, "/register", rank, nil); err != nil {
		return fmt.Errorf("worker %s rank %d: %w", rank.Instance, rank.Rank, err)
	}
	return nil
}

func (r *registrar) unregister(ctx context.Context, rank client.Registration) error {
	body := map[string]any{"instance_id": rank.Instance, "model_name": rank.Model, "routing_group": rank.Group, "dp_rank": rank.Rank}
	ctx, cancel := context.WithTimeout(ctx, unregisterWait)
	defer cancel()
	if err := r.cfg.Control.Post(ctx, "/unregister", body, nil); err != nil && ctx.Err() == nil && !errors.Is(err, client.ErrNotFound) {
		return fmt.Errorf("unregister worker %s rank %d: %w", rank.Instance, rank.Rank, err)
	}
	return nil
}

// A large fleet always has a broken worker. A group therefore also counts as loaded if mostRanks of it are, and no
// further rank has been for stragglerWait.
const (
	mostRanks     = 0.9
	stragglerWait = 30 * time.Second
)

// load is how far the nodes have got with the caches of one routing group.
type load struct {
	active   int       // the most ranks that were current at once
	advanced time.Time // when active last rose
	measured time.Time
	complete bool // it never ends: a new worker's cache is empty
}

func (l load) next(active, ranks int, now time.Time) load {
	l.measured = now
	if active > l.active {
		l.active, l.advanced = active, now
	}
	stalled := float64(active) >= mostRanks*float64(ranks) && now.Sub(l.advanced) >= stragglerWait
	l.complete = l.complete || active == ranks || stalled
	return l
}

// loading reports whether a group of the fleet is not loaded yet.
func (q *QueryServer) loading(fleet *fleet) bool {
	loads := *q.loads.Load()
	for group := range fleet.groups {
		if !loads[group].complete {
			return true
		}
	}
	return false
}

// hasCache reports whether the nodes hold a rank's cache. A rank is also active once they have given up waiting for its dump.
func hasCache(l api.Listener) bool {
	return l.Status == "active" && !slices.Contains(l.WarningKinds, "awaits_dump") && !slices.Contains(l.WarningKinds, "replay_silent")
}

// measureLoads reads the state of all streams while a group is loading. That costs time per rank, on every node.
func (r *registrar) measureLoads(ctx context.Context, fleet *fleet) error {
	if !r.loading(fleet) || time.Since(r.measured) < time.Duration(len(r.have))*time.Millisecond {
		return nil
	}
	workers, err := r.cfg.Control.Workers(ctx)
	if err != nil {
		return err
	}
	r.measured = time.Now()
	cached, active, loads := map[uint64]bool{}, map[string]int{}, map[string]load{}
	for _, w := range workers {
		for _, l := range w.Listeners {
			cached[l.DynamoPublisher] = hasCache(l)
		}
	}
	for _, rank := range fleet.allRanks {
		if cached[rank.DynamoPublisher] {
			active[rank.Group]++
		}
	}
	for name, group := range fleet.groups {
		loads[name] = (*r.loads.Load())[name].next(active[name], group.ranks, r.measured)
	}
	r.loads.Store(&loads)
	r.observed.raise()
	return nil
}
