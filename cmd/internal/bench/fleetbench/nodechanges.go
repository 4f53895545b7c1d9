package fleetbench

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/router/api"
)

// completeFor is how long all responses must be complete for a failover to have ended.
const completeFor = time.Second

// victim returns the node with the most blocks other than the leader, so that no run includes an election.
func (r *fleetRun) victim(ctx context.Context) (*harness.Node, error) {
	nodes := r.cluster.nodes()
	var members []api.Member
	if err := nodes[0].HTTP.Get(ctx, "/members", nil, &members); err != nil {
		return nil, err
	}
	slices.SortStableFunc(members, func(a, b api.Member) int { return cmp.Compare(b.Blocks, a.Blocks) })
	for _, m := range members {
		i := slices.IndexFunc(nodes, func(n *harness.Node) bool { return n.Name == m.Name })
		if i >= 0 && m.Role != "leader" {
			return nodes[i], nil
		}
	}
	return nil, fmt.Errorf("%w: /members lists no node but the leader", bench.ErrCluster)
}

func (r *fleetRun) kill(ctx context.Context) error {
	victim, err := r.victim(ctx)
	if err != nil {
		return err
	}
	r.down = r.cluster.retire(victim)
	c, err := r.change(ctx, func(context.Context) error {
		if !victim.Kill() {
			return victim.Alive()
		}
		return nil
	})
	if err != nil {
		return err
	}
	began := c.readings[0]
	end := lastMark(r.queries.between(began.at, time.Now()), began.at, c.reassigned)
	next, _ := slices.BinarySearchFunc(c.readings, end, func(r reading, t time.Time) int { return r.at.Compare(t) })
	_, cpu := c.readings[min(next, len(c.readings)-1)].since(began)
	r.set(fleetFailover, end.Sub(began.at).Seconds())
	r.set(fleetFailoverCPU, cpu)
	return nil
}

// lastMark returns the end of the last incomplete query of a failover. Responses may be complete before the node's
// death is noticed, so only a pause after its streams were reassigned counts.
func lastMark(outcomes []outcome, began, reassigned time.Time) time.Time {
	last := began
	for _, o := range outcomes {
		if o.complete {
			continue
		}
		if min(o.done.Sub(last), o.done.Sub(reassigned)) >= completeFor {
			break
		}
		last = o.done
	}
	return last
}

// restart starts the node that has ended, with its data directory.
func (r *fleetRun) restart(ctx context.Context) error { return r.startNode(ctx, r.down) }

func (r *fleetRun) join(ctx context.Context) error { return r.startNode(ctx, fleetNodes) }

func (r *fleetRun) startNode(ctx context.Context, i int) error {
	_, err := r.change(ctx, func(ctx context.Context) error { return r.cluster.startNode(ctx, i) })
	return err
}

// stop is planned maintenance. It lasts at least until the process has exited.
func (r *fleetRun) stop(ctx context.Context) error {
	victim, err := r.victim(ctx)
	if err != nil {
		return err
	}
	r.down = r.cluster.retire(victim)
	_, err = r.change(ctx, func(ctx context.Context) error {
		if err := victim.Signal(syscall.SIGTERM); err != nil {
			return err
		}
		defer context.AfterFunc(ctx, func() { victim.Kill() })()
		return victim.Wait(r.cfg.Timeout)
	})
	return err
}
