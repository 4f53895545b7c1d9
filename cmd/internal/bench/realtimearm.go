package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	pacedReplicas = 2
	// pacedGroup is how many workers register, or store a prompt, before the index must catch up.
	// An unbounded burst would leave buffers behind that count as memory.
	pacedGroup   = 100
	pacedSamples = 60
)

// pacedArm is an index, and the fleet that it subscribes to.
type pacedArm struct {
	peerArm
	name, dir string
	fleet     *pacedfleet.Fleet
	emptyRSS  float64
}

// command returns the words that start an arm's kvcluster.
func (b *peerBench) command(arm string) []string {
	if arm == armRelease {
		return b.Baseline
	}
	return b.Ours
}

// startPaced starts n nodes like those of MeasureCluster, or Dynamo, and fills the workers' caches.
func (b *peerBench) startPaced(ctx context.Context, arm string, n int, fleet pacedfleet.Config) (_ *pacedArm, err error) {
	a := &pacedArm{name: arm}
	defer func() {
		if err != nil {
			a.close()
		}
	}()
	if a.dir, err = os.MkdirTemp(b.dir, arm); err != nil {
		return nil, err
	}
	b.stage(arm + ": start")
	if arm == armDynamo {
		err = a.launchDynamo(ctx, slices.Concat(lowly, []string{b.Python}), a.dir)
	} else {
		a.nodes, err = startCluster(ctx, &ClusterConfig{Command: b.command(arm), Replicas: pacedReplicas, Lanes: 1}, a.dir, n, false, false)
	}
	if err != nil {
		return nil, err
	}
	a.emptyRSS = a.rss("RssAnon")
	if a.fleet, err = pacedfleet.Open(ctx, fleet); err != nil {
		return nil, err
	}
	b.stage(arm + ": register")
	if err := a.eachGroup(ctx, a.register); err != nil {
		return nil, err
	}
	b.stage(arm + ": fill")
	for full := false; !full && err == nil; {
		full = true
		err = a.eachGroup(ctx, func(_ context.Context, from, to int) error {
			for i := from; i < to; i++ {
				if !a.fleet.Full(i) {
					a.fleet.Prefill(i)
					full = false
				}
			}
			return nil
		})
	}
	return a, err
}

// close kills the processes, because a clean stop writes snapshots and hands streams over.
func (a *pacedArm) close() {
	for _, n := range a.nodes {
		n.Kill()
		n.http.Close()
	}
	if a.fleet != nil {
		a.fleet.Close()
	}
	_ = os.RemoveAll(a.dir) // its parent is removed in the end
}

// eachGroup calls publish for groups of workers, at most one group ahead of the index, and waits for the last.
func (a *pacedArm) eachGroup(ctx context.Context, publish func(ctx context.Context, from, to int) error) error {
	previous := func() error { return nil }
	for from := 0; from < a.fleet.Workers; from += pacedGroup {
		to := min(from+pacedGroup, a.fleet.Workers)
		if err := publish(ctx, from, to); err != nil {
			return err
		}
		marker := a.fleet.Mark(from, to)
		if err := previous(); err != nil {
			return err
		}
		previous = func() error { return a.awaitMarker(ctx, marker, to-from) }
	}
	return previous()
}

// register registers workers, each of which then stores its first prompt.
func (a *pacedArm) register(ctx context.Context, from, to int) error {
	var g errgroup.Group
	g.SetLimit(pacedGroup / 2)
	for i := from; i < to; i++ {
		g.Go(func() error { return a.nodes[0].http.Post(ctx, "/register", a.fleet.Registration(i), nil) })
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("register workers %d to %d: %w", from+1, to, errors.Join(err, a.alive()))
	}
	for i := from; i < to; i++ {
		err := a.await(ctx, func() error {
			if !a.fleet.Subscribed(i) {
				return fmt.Errorf("%w: worker %s has no subscriber", ErrCluster, pacedfleet.ID(i))
			}
			return nil
		})
		if err != nil {
			return err
		}
		a.fleet.Prefill(i)
	}
	return nil
}

func (a *pacedArm) alive() (err error) {
	for _, n := range a.nodes {
		err = errors.Join(err, n.alive())
	}
	return err
}

// await polls ok while all processes run. Its error includes the problems that the index reports.
func (a *pacedArm) await(ctx context.Context, ok func() error) error {
	err := await(ctx, clusterReady, func() error {
		if err := a.alive(); err != nil {
			return final{err}
		}
		return ok()
	})
	var status api.Status
	if err != nil && a.nodes[0].http.Get(ctx, "/status", nil, &status) == nil {
		err = fmt.Errorf("%w; streams: %v; problems: %v", err, status.Listeners, status.Problems)
	}
	return err
}

func (a *pacedArm) awaitMarker(ctx context.Context, marker []uint32, workers int) error {
	return a.await(ctx, func() error {
		n, err := a.holders(ctx, 0, marker)
		if err == nil && n != workers {
			err = fmt.Errorf("%w: %d of %d workers have their last block", ErrCluster, n, workers)
		}
		return err
	})
}

// catchUp waits until the index has read everything that the fleet has published.
func (a *pacedArm) catchUp(ctx context.Context) error {
	return a.awaitMarker(ctx, a.fleet.Mark(0, a.fleet.Workers), a.fleet.Workers)
}

// rss sums a field of the processes' status, in bytes.
func (a *pacedArm) rss(field string) (sum float64) {
	for _, n := range a.nodes {
		sum += n.memory(field)
	}
	return sum
}

// heldBlocks returns the blocks in each node's index, and their sum.
func (a *pacedArm) heldBlocks(ctx context.Context) (each []uint64, sum uint64, err error) {
	for _, n := range a.nodes {
		var status api.Status
		if err := n.http.Get(ctx, "/status", nil, &status); err != nil {
			return nil, 0, err
		}
		each, sum = append(each, status.Index.Held.Total()), sum+status.Index.Held.Total()
	}
	return each, sum, nil
}

// verify checks the number of held blocks, and every worker's score for sampled prompts.
func (a *pacedArm) verify(ctx context.Context) error {
	if err := a.catchUp(ctx); err != nil {
		return err
	}
	if a.name != armDynamo { // which does not report its blocks
		want := uint64(a.fleet.Held() * min(pacedReplicas, len(a.nodes)))
		err := a.await(ctx, func() error {
			_, held, err := a.heldBlocks(ctx)
			if err == nil && held != want {
				err = fmt.Errorf("%w: the nodes hold %d blocks, expected %d", ErrWrongAnswers, held, want)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	for i, p := range a.fleet.Samples(pacedSamples) {
		// The marker is in another partition, whose owners may be ahead.
		if err := a.await(ctx, func() error { return a.check(ctx, i, p) }); err != nil {
			return fmt.Errorf("a prompt of worker %s: %w", p.Worker, err)
		}
	}
	return nil
}

func (a *pacedArm) check(ctx context.Context, node int, p pacedfleet.Prompt) error {
	var answer clusterAnswer
	if err := a.nodes[node%len(a.nodes)].http.Post(ctx, "/query", client.Query{Model: clusterModel, Tokens: p.Tokens}, &answer); err != nil {
		return err
	}
	_, err := (&clusterQuery{want: p.Scores(a.fleet.Workers)}).check(answer.Instances)
	return err
}

// coresOf returns the cores that each process uses during fn.
func (a *pacedArm) coresOf(fn func() error) (each []float64, sum float64, err error) {
	before, err := cpuOf(a.nodes)
	if err != nil {
		return nil, 0, err
	}
	began := time.Now()
	if err := fn(); err != nil {
		return nil, 0, err
	}
	after, err := cpuOf(a.nodes)
	wall := time.Since(began).Seconds()
	used, total := cpuSince(after, before)
	for _, u := range used {
		each = append(each, u.process.Seconds()/wall)
	}
	return each, total.process.Seconds() / wall, err
}
