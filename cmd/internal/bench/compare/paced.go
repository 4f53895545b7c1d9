package compare

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/mockdynamo"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	PacedReplicas = 2
	// PacedGroup is how many workers register, or store a prompt, before the index must catch up.
	// An unbounded burst would leave buffers behind that count as memory.
	PacedGroup   = 100
	PacedSamples = 60
)

// PacedArm is an index, and the fleet that it subscribes to.
type PacedArm struct {
	Arm
	name, Dir string
	Fleet     *pacedfleet.Fleet
	EmptyRSS  float64
	beside    []*harness.Node // processes that are no nodes, such as the query server of a cluster
	served    *servedIndexer  // nil unless the fleet is in Dynamo's format
}

// StartPaced starts Dynamo or n nodes with harness.StartCluster, and publishes prompts until the
// workers' caches are full.
func (b *Bench) StartPaced(ctx context.Context, arm string, n int, fleet pacedfleet.Config) (*PacedArm, error) {
	return b.startPaced(ctx, arm, fleet, func(a *PacedArm) (err error) {
		a.Nodes, err = harness.StartCluster(ctx, harness.Options{Command: b.Command(arm), Replicas: PacedReplicas, Lanes: 1}, a.Dir, n, false, false)
		return err
	})
}

// StartPacedWithDefaults is StartPaced for nodes with default settings.
func (b *Bench) StartPacedWithDefaults(ctx context.Context, arm string, n int, fleet pacedfleet.Config) (*PacedArm, error) {
	return b.startPaced(ctx, arm, fleet, func(a *PacedArm) error { return a.launchOurs(ctx, b.Command(arm), a.Dir, n) })
}

func (b *Bench) startPaced(ctx context.Context, arm string, fleet pacedfleet.Config, launchNodes func(*PacedArm) error) (_ *PacedArm, err error) {
	a := &PacedArm{name: arm}
	defer func() {
		if err != nil {
			a.Close()
		}
	}()
	if a.Dir, err = os.MkdirTemp(b.Dir, arm); err != nil {
		return nil, err
	}
	b.Stage(arm + ": start")
	if a.Fleet, err = pacedfleet.Open(ctx, fleet); err != nil {
		return nil, err
	}
	switch {
	case arm == ArmFloor:
		err = a.launchFloor(ctx, b)
	case fleet.Dynamo:
		err = a.launchServed(ctx, b)
	case arm == ArmDynamo:
		err = a.launchDynamo(ctx, slices.Concat(harness.LowPriority, []string{b.Python}), a.Dir)
	default:
		err = launchNodes(a)
	}
	if err != nil {
		return nil, err
	}
	a.EmptyRSS = a.RSS("RssAnon")
	b.Stage(arm + ": register")
	err = a.eachGroup(ctx, func(ctx context.Context, from, to int) error {
		var group []int
		for i := from; i < to; i++ {
			group = append(group, i)
		}
		return a.register(ctx, group)
	})
	if err != nil {
		return nil, err
	}
	b.Stage(arm + ": fill")
	return a, a.fill(ctx)
}

// fill publishes prompts until the workers' caches are full.
func (a *PacedArm) fill(ctx context.Context) (err error) {
	for full := false; !full && err == nil; {
		full = true
		err = a.eachGroup(ctx, func(_ context.Context, from, to int) error {
			for i := from; i < to; i++ {
				if !a.Fleet.Full(i) {
					a.Fleet.Prefill(i)
					full = false
				}
			}
			return nil
		})
	}
	return err
}

// ReplaceHalf replaces a random half of the workers, which scatters their slots.
func (a *PacedArm) ReplaceHalf(ctx context.Context) error {
	chosen := rand.New(rand.NewPCG(1, 2)).Perm(a.Fleet.Workers)[:a.Fleet.Workers/2]
	for group := range slices.Chunk(chosen, PacedGroup) {
		var g errgroup.Group
		for _, i := range group {
			g.Go(func() error {
				return a.Nodes[0].HTTP.Post(ctx, "/unregister", map[string]any{"instance_id": pacedfleet.ID(i), "model_name": pacedfleet.Model}, nil)
			})
		}
		err := g.Wait()
		for _, i := range group {
			err = errors.Join(err, a.Fleet.Replace(i))
		}
		if err == nil {
			err = a.register(ctx, group)
		}
		if err != nil {
			return fmt.Errorf("replace workers: %w", err)
		}
	}
	return a.fill(ctx)
}

func (a *PacedArm) processes() []*harness.Node { return slices.Concat(a.Nodes, a.beside) }

// Indexes reports whether the arm's scores follow the events.
func (a *PacedArm) Indexes() bool { return a.name != ArmFloor }

// Close kills the processes, because a clean stop writes snapshots and hands streams over.
func (a *PacedArm) Close() {
	for _, n := range a.processes() {
		n.Kill()
		n.HTTP.Close()
	}
	if a.served != nil {
		a.served.close()
	}
	if a.Fleet != nil {
		a.Fleet.Close()
	}
	_ = os.RemoveAll(a.Dir) // its parent is removed in the end
}

// eachGroup calls publish for groups of workers, at most one group ahead of the index, and waits for the last.
func (a *PacedArm) eachGroup(ctx context.Context, publish func(ctx context.Context, from, to int) error) error {
	previous := func() error { return nil }
	for from := 0; from < a.Fleet.Workers; from += PacedGroup {
		to := min(from+PacedGroup, a.Fleet.Workers)
		if err := publish(ctx, from, to); err != nil {
			return err
		}
		marker := a.Fleet.Mark(from, to)
		if err := previous(); err != nil {
			return err
		}
		previous = func() error { return a.AwaitMarker(ctx, marker, to-from) }
	}
	return previous()
}

// register registers workers, each of which then stores its first prompt.
func (a *PacedArm) register(ctx context.Context, workers []int) error {
	var g errgroup.Group
	g.SetLimit(PacedGroup / 2)
	for _, i := range workers {
		if a.served != nil { // it finds them itself
			break
		}
		g.Go(func() error { // a busy machine can delay the commit beyond its deadline
			return a.await(ctx, func() error { return a.Nodes[0].HTTP.Post(ctx, "/register", a.Fleet.Registration(i), nil) })
		})
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("register %d workers from %s on: %w", len(workers), pacedfleet.ID(workers[0]), errors.Join(err, a.Alive()))
	}
	for _, i := range workers {
		err := a.await(ctx, func() error {
			if a.Indexes() && !a.Fleet.Subscribed(i) {
				return fmt.Errorf("%w: worker %s has no subscriber", bench.ErrCluster, pacedfleet.ID(i))
			}
			return nil
		})
		if err != nil {
			return err
		}
		a.Fleet.Prefill(i)
	}
	return nil
}

// Alive returns an error if any process has ended.
func (a *PacedArm) Alive() (err error) {
	for _, n := range a.processes() {
		err = errors.Join(err, n.Alive())
	}
	return err
}

// await polls ok while all processes run. Its error includes the problems that the index reports.
func (a *PacedArm) await(ctx context.Context, ok func() error) error {
	err := bench.Await(ctx, harness.ReadyTimeout, func() error {
		if err := a.Alive(); err != nil {
			return bench.Final(err)
		}
		return ok()
	})
	var status api.Status
	if err != nil && a.Nodes[0].HTTP.Get(ctx, "/status", nil, &status) == nil {
		err = fmt.Errorf("%w; streams: %v; problems: %v", err, status.Listeners, status.Problems)
	}
	return err
}

// Holders is Arm.Holders over the arm's protocol.
func (a *PacedArm) Holders(ctx context.Context, node int, tokens []uint32) (n int, err error) {
	if a.served == nil {
		return a.Arm.Holders(ctx, node, tokens)
	}
	scores, err := a.served.scores(ctx, tokens)
	for _, matched := range scores {
		if matched == len(tokens) {
			n++
		}
	}
	return n, err
}

// PrepareQuery returns a function that asks for a worker's newest prompt as a router does. That reports whether it got
// complete scores.
func (a *PacedArm) PrepareQuery(node, worker int) func(context.Context) bool {
	if a.served != nil {
		a.served.hashes = a.Fleet.AppendNewestHashes(a.served.hashes[:0], worker)
		body := mockdynamo.Query(pacedfleet.Model, a.served.hashes)
		return func(ctx context.Context) bool {
			response, err := a.served.query(ctx, body)
			return err == nil && len(response) > 4*a.Fleet.Workers // every worker has a score; decoding them would slow the fleet
		}
	}
	tokens := a.Fleet.Newest(worker).Tokens
	return func(ctx context.Context) bool {
		scores, err := a.Nodes[node%len(a.Nodes)].HTTP.Query(ctx, client.Query{Model: workload.Model, Tokens: tokens, TopK: workload.TopK})
		return err == nil && scores.Complete()
	}
}

// AwaitMarker waits until the index credits the given number of workers with a marker.
func (a *PacedArm) AwaitMarker(ctx context.Context, marker []uint32, workers int) error {
	return a.await(ctx, func() error {
		n, err := a.Holders(ctx, 0, marker)
		if err == nil && a.Indexes() && n != workers {
			err = fmt.Errorf("%w: %d of %d workers have their last block", bench.ErrCluster, n, workers)
		}
		return err
	})
}

// CatchUp waits until the index has read everything that the fleet has published. Each group of workers has its own
// marker, so that polls stay cheap.
func (a *PacedArm) CatchUp(ctx context.Context) error {
	var markers [][]uint32
	for from := 0; from < a.Fleet.Workers; from += PacedGroup {
		markers = append(markers, a.Fleet.Mark(from, min(from+PacedGroup, a.Fleet.Workers)))
	}
	for group, marker := range markers {
		if err := a.AwaitMarker(ctx, marker, min(PacedGroup, a.Fleet.Workers-group*PacedGroup)); err != nil {
			return err
		}
	}
	return nil
}

// RSS sums a field of the processes' status, in bytes.
func (a *PacedArm) RSS(field string) (sum float64) {
	for _, n := range a.processes() {
		sum += n.Memory(field)
	}
	return sum
}

// HeldBlocks returns the blocks in each node's index, and their sum.
func (a *PacedArm) HeldBlocks(ctx context.Context) (each []uint64, sum uint64, err error) {
	for _, n := range a.Nodes {
		var status api.Status
		if err := n.HTTP.Get(ctx, "/status", nil, &status); err != nil {
			return nil, 0, err
		}
		each, sum = append(each, status.Index.Held.Total()), sum+status.Index.Held.Total()
	}
	return each, sum, nil
}

// Verify checks the number of held blocks, and every worker's score for sampled prompts.
func (a *PacedArm) Verify(ctx context.Context) error {
	if err := a.CatchUp(ctx); err != nil || !a.Indexes() {
		return err
	}
	if a.name != ArmDynamo { // which does not report its blocks
		want := uint64(a.Fleet.Held() * min(PacedReplicas, len(a.Nodes)))
		err := a.await(ctx, func() error {
			_, held, err := a.HeldBlocks(ctx)
			if a.Fleet.Group.Window > 0 {
				held = min(held, want) // nodes also count a hybrid model's checkpoints and ledger records
			}
			if err == nil && held != want {
				err = fmt.Errorf("%w: the nodes hold %d blocks, expected %d", bench.ErrWrongAnswers, held, want)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	for i, p := range a.Fleet.Samples(PacedSamples) {
		if len(p.Tokens) == 0 { // the worker has evicted no whole request, and no system prompt precedes it
			continue
		}
		// The marker is in another partition, whose owners may be ahead.
		if err := a.await(ctx, func() error { return a.Check(ctx, i, p) }); err != nil {
			return fmt.Errorf("a prompt of worker %s: %w", p.Worker, err)
		}
	}
	return nil
}

// Check compares a node's scores for a prompt with the fleet's caches.
func (a *PacedArm) Check(ctx context.Context, node int, p pacedfleet.Prompt) error {
	if a.served != nil {
		got, err := a.served.scores(ctx, p.Tokens)
		if err == nil && !maps.Equal(got, a.Fleet.Scores(p)) {
			err = fmt.Errorf("%w: %d workers have a score, and its own is %d, expected %d", bench.ErrWrongAnswers, len(got), got[string(p.Worker)], p.Cached)
		}
		return err
	}
	var response harness.Response
	if err := a.Nodes[node%len(a.Nodes)].HTTP.Post(ctx, "/query", client.Query{Model: workload.Model, Tokens: p.Tokens}, &response); err != nil {
		return err
	}
	_, err := (&workload.Query{Want: a.Fleet.Scores(p)}).Check(response.Instances)
	return err
}

// CoresOf returns the cores that each process uses during fn.
func (a *PacedArm) CoresOf(fn func() error) (each []float64, sum float64, err error) {
	used, err := harness.UsageOf(a.processes(), fn)
	if err != nil {
		return nil, 0, err
	}
	for _, cpu := range used.Each {
		each = append(each, cpu.Seconds()/used.Wall.Seconds())
	}
	return each, used.CPU.Seconds() / used.Wall.Seconds(), nil
}
