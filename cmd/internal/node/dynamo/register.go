package dynamo

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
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
type registrar struct {
	*QueryServer
	list      *client.WorkerList
	have      map[rankKey]registered // the Dynamo ranks of the served namespaces in list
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
	var done *fleet
	var next time.Time
	every(ctx, 2*surveyEvery, func() {
		s, fleet := q.table.Snapshot(), q.fleet.Load()
		if s.Err != nil || fleet == done && time.Now().Before(next) {
			return
		}
		listed := s.Listed
		if s.Version != fleet.version { // the fleet is not from that list
			listed = time.Time{}
		}
		pending, err := r.reconcile(ctx, fleet, listed)
		if ctx.Err() == nil {
			q.faults.set(faultRegister, err, "cannot register Dynamo's workers")
		}
		done, next = fleet, time.Now().Add(listEvery)
		if pending && err == nil {
			next = time.Now().Add(listEvery / 8)
		} else if err == nil && q.loading(fleet) {
			next = time.Now().Add(listEvery / 2)
		}
	})
}

// reconcile reports whether a difference was found, which the next round must confirm as gone.
func (r *registrar) reconcile(ctx context.Context, fleet *fleet, listed time.Time) (pending bool, err error) {
	if err := r.cfg.Control.RequireFeature(ctx, api.FeatureDynamo); err != nil {
		return true, err
	}
	if err := r.refresh(ctx); err != nil {
		return true, err
	}
	outdated := r.outdated(fleet, listed)
	var changes errgroup.Group
	changes.SetLimit(concurrentChanges)
	for _, rank := range outdated {
		changes.Go(func() error { return r.unregister(ctx, rank) })
	}
	_ = changes.Wait() // the next Wait returns the error too
	for key, rank := range fleet.ranks {
		_, taken := r.have[key]
		if _, freed := outdated[key]; taken && !freed {
			continue
		}
		pending = true
		changes.Go(func() error {
			// A conflict with another query server is gone by the next round, before it counts as a fault.
			if err := r.cfg.Control.Post(ctx, "/register", rank, nil); err != nil {
				return fmt.Errorf("worker %s rank %d: %w", rank.Instance, rank.Rank, err)
			}
			return nil
		})
	}
	return pending || len(outdated)+len(r.noticed) > 0, errors.Join(changes.Wait(), r.measureLoads(ctx, fleet))
}

func (r *registrar) refresh(ctx context.Context) error {
	list, err := r.cfg.Control.AllRoutingWorkers(ctx, r.list)
	if err != nil || list == r.list {
		return err
	}
	r.have = map[rankKey]registered{}
	sizes := map[indexGroup]uint32{}
	for _, w := range list.Workers {
		if namespace, _, _ := strings.Cut(w.Group, "/"); !r.cfg.Serves(namespace) {
			continue
		}
		sizes[indexGroup{w.Group, w.Model}] = w.BlockSize
		for key, l := range w.Listeners {
			if rank, err := strconv.ParseUint(key, 10, 32); err == nil && l.DynamoPublisher != 0 {
				r.have[rankKey{w.Instance, uint32(rank)}] = registered{client.Registration{
					Instance: w.Instance, Model: w.Model, Group: w.Group, BlockSize: w.BlockSize, Rank: uint32(rank), Registration: l.Registration,
				}, l.LastError != ""}
			}
		}
	}
	r.list, list.Workers = list, nil // only its tag is needed again
	r.blockSizes.Store(&sizes)
	return nil
}

// outdated returns the registrations that are known to be wrong. listed is when the fleet's list of records began.
func (r *registrar) outdated(fleet *fleet, listed time.Time) map[rankKey]client.Registration {
	announced, noticed, outdated := map[uint64]bool{}, map[uint64]time.Time{}, map[rankKey]client.Registration{}
	for _, rank := range fleet.ranks {
		announced[rank.DynamoPublisher] = true
	}
	relist, deployments := false, map[string]bool{}
	for group := range fleet.groups {
		deployments[deploymentOf(group)] = true
	}
	for key, have := range r.have {
		rank, id := have.Registration, have.DynamoPublisher
		restarted := fleet.ranks[key].Group == rank.Group
		switch since, ok := r.noticed[id]; {
		case fleet.ranks[key] == rank:
		case announced[id] || r.announced[id]:
			announced[id], outdated[key] = true, rank
		case !restarted && !(have.broken && deployments[deploymentOf(rank.Group)]):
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

func (r *registrar) unregister(ctx context.Context, rank client.Registration) error {
	body := map[string]any{"instance_id": rank.Instance, "model_name": rank.Model, "routing_group": rank.Group, "dp_rank": rank.Rank}
	ctx, cancel := context.WithTimeout(ctx, unregisterWait)
	defer cancel()
	if err := r.cfg.Control.Post(ctx, "/unregister", body, nil); err != nil && ctx.Err() == nil && !errors.Is(err, client.ErrNotFound) {
		return fmt.Errorf("unregister worker %s rank %d: %w", rank.Instance, rank.Rank, err)
	}
	return nil
}
