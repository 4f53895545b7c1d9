package fleetbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
)

// unevenWindow replaces Config.Window while the cluster is uneven. The leader acts after about 10 s of imbalance.
const unevenWindow = 15 * time.Second

// course is what happened from the start of a change until the cluster came to rest.
type course struct {
	// readings has one for the start and each poll. Those from rest on saw no activity.
	readings []reading
	rest     int
	// reassigned is the first poll since which only healthy nodes have streams.
	reassigned time.Time
}

// change runs act, waits until the cluster is at rest, checks it, and records the phase's figures.
func (r *fleetRun) change(ctx context.Context, act func(context.Context) error) (*course, error) {
	stopProfiles := r.startProfiles(ctx)
	c, err := r.follow(ctx, act)
	if err := errors.Join(err, stopProfiles()); err != nil {
		return nil, err
	}
	moved, err := r.countMoves(ctx)
	if err != nil {
		return nil, err
	}
	began, rest, end := c.readings[0], c.readings[c.rest], c.readings[len(c.readings)-1]
	wall, cpu := rest.since(began)
	restWall, restCPU := end.since(rest)
	// The lower figure has less of the work that follows a change.
	cpu -= wall * min(r.steadyCores, restCPU/restWall)
	r.steadyCores = restCPU / restWall
	r.setOwn("rest_s", wall)
	r.setOwn("net_cpu_s", cpu)
	r.setOwn("steady_cores", r.steadyCores)
	r.setOwn("moved_streams", float64(moved))
	if moved > 0 {
		r.setOwn(cpuPerStream, 1000*cpu/float64(moved))
	}
	r.setMarks(r.queries.between(began.at, rest.at))
	return c, r.verify(ctx)
}

// settle is change for the clean-up of a phase, which gives no figures.
func (r *fleetRun) settle(ctx context.Context, act func(context.Context) error) error {
	if _, err := r.follow(ctx, act); err != nil {
		return err
	}
	if _, err := r.countMoves(ctx); err != nil {
		return err
	}
	return r.verify(ctx)
}

// follow watches the cluster while act runs, and then until it is at rest.
func (r *fleetRun) follow(ctx context.Context, act func(context.Context) error) (*course, error) {
	c := &course{readings: []reading{r.cluster.read()}}
	acted := make(chan struct{})
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer close(acted)
		return act(ctx)
	})
	g.Go(func() error { return r.awaitRest(ctx, c, acted) })
	return c, g.Wait()
}

func (r *fleetRun) awaitRest(ctx context.Context, c *course, acted <-chan struct{}) error {
	w := &watch{fleetRun: r, lastPoll: time.Now()}
	deadline := time.Now().Add(r.cfg.Timeout)
	for {
		if err := errors.Join(transport.Sleep(ctx, min(pollInterval, r.cfg.Window)), r.cluster.failure()); err != nil {
			return err
		}
		acting := !isClosed(acted)
		activity := w.poll(ctx)
		now := r.cluster.read()
		c.readings = append(c.readings, now)
		if w.stranded() || c.reassigned.IsZero() {
			c.reassigned = now.at
		}
		if acting { // act bounds its own waits
			deadline = now.at.Add(r.cfg.Timeout)
			activity = cmp.Or(activity, "in progress")
		}
		window := r.cfg.Window
		if !w.even() {
			window = max(window, unevenWindow)
		}
		if activity == "" && c.rest > 0 && now.at.Sub(c.readings[c.rest].at) >= window {
			if activity = r.checkStatus(ctx); activity == "" {
				return nil
			}
		}
		r.progress(cmp.Or(activity, "quiet"))
		switch {
		case activity != "" && now.at.After(deadline):
			return fmt.Errorf("%w: not at rest after %v: %s", bench.ErrCluster, r.cfg.Timeout, activity)
		case activity != "":
			c.rest = 0
		case c.rest == 0:
			c.rest = len(c.readings) - 1
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// checkStatus describes what /status shows to be in progress; "" = nothing. The route costs too much for polling.
func (r *fleetRun) checkStatus(ctx context.Context) string {
	healthy := r.cluster.nodes()
	for _, n := range healthy {
		var s api.Status
		if err := n.HTTP.Get(ctx, "/status", nil, &s); err != nil {
			return err.Error()
		}
		if !s.Ready || s.Cluster == nil {
			return n.Name + " is not ready: " + s.WaitingFor
		}
		if !r.loading {
			r.blames.checkProblems(s.Problems, healthy)
		}
		if s.Cluster.Changes > 0 || s.Cluster.Unreadable > 0 {
			return fmt.Sprintf("%s has %d shard map changes and %d ranks out of sync", n.Name, s.Cluster.Changes, s.Cluster.Unreadable)
		}
		for state, ranks := range s.Listeners {
			if state != "active" && ranks > 0 {
				return fmt.Sprintf("%s sees the streams %v", n.Name, s.Listeners)
			}
		}
	}
	return ""
}

// countMoves returns the streams that have another ingest node than at the last call.
func (r *fleetRun) countMoves(ctx context.Context) (moved int, err error) {
	workers, err := r.cluster.nodes()[0].HTTP.Workers(ctx)
	if err != nil {
		return 0, err
	}
	before := r.ingestNodes
	r.ingestNodes = make(map[api.ID]string, len(workers))
	for _, w := range workers {
		node := w.Listeners["0"].Reader
		r.ingestNodes[w.Instance] = node
		if was, ok := before[w.Instance]; ok && was != node {
			moved++
		}
	}
	return moved, nil
}
