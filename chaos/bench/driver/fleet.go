package driver

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync/atomic"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// Group is how many workers register, or store a prompt, before the index must catch up.
	// An unbounded burst would leave buffers behind that count as memory.
	Group = 100
	// Samples is the number of prompts that Verify checks.
	Samples = 60

	registrations = 16 // at a time
)

// ErrWorkersLeft means that a fleet could not remove its workers from a given cluster.
var ErrWorkersLeft = errors.New("workers may still be registered")

// Fleet is a paced fleet, and the cluster that reads it. One goroutine publishes, while any number may query.
type Fleet struct {
	*pacedfleet.Fleet
	Cluster *Cluster
	// AfterGroup, if set, is a step that Load and Fill take after each group of workers has published.
	AfterGroup func()

	registered []atomic.Bool // or an attempt may have succeeded
}

// OpenFleet opens the workers' sockets. At the end of the scenario, also after an interrupt, they close, and
// the workers leave a given cluster.
func (c *Cluster) OpenFleet(config pacedfleet.Config) *Fleet {
	f := &Fleet{Fleet: bench.Must(pacedfleet.Open(c, config)), Cluster: c, registered: make([]atomic.Bool, config.Workers)}
	c.Cleanup(f.Close)
	if c.given {
		c.Cleanup(f.remove)
	}
	return f
}

// Range returns the workers from to to-1.
func Range(from, to int) (workers []int) {
	for i := from; i < to; i++ {
		workers = append(workers, i)
	}
	return workers
}

// Register registers workers. It repeats a request, because a busy machine can delay the commit beyond its deadline.
func (f *Fleet) Register(workers []int) {
	c := f.Cluster
	c.Each(len(workers), registrations, func(k int) {
		r, turn := f.Registration(workers[k]), -1
		registered := &f.registered[workers[k]]
		c.Await("the registration of worker "+string(r.Instance), func() error {
			turn++
			// An interrupted request could take effect after the worker's removal.
			_, err := c.Pick(turn).HTTP.Register(context.WithoutCancel(c), r)
			if !isFinal(err) {
				registered.Store(true)
			}
			return retriable(err)
		})
	})
}

// isFinal reports whether a node has refused a request, and would do so again.
func isFinal(err error) bool {
	if errors.Is(err, client.ErrExhausted) {
		return true
	}
	var refusal *client.Error
	return errors.As(err, &refusal) && slices.Contains([]int{http.StatusBadRequest, http.StatusUnauthorized, http.StatusForbidden}, refusal.Status)
}

// retriable fails the step if repeating a request cannot help.
func retriable(err error) error {
	if isFinal(err) {
		bench.Check(err)
	}
	return err
}

// Unregister removes workers as a step of s. It tries the nodes in turn, and takes a worker that is not registered as removed.
func (c *Cluster) Unregister(s *bench.Scenario, model string, workers []api.ID) {
	s.Each(len(workers), registrations, func(k int) {
		turn := -1
		bench.Check(s.Poll(c.Timeout, func() error {
			turn++
			err := c.Pick(turn).HTTP.Unregister(s, workers[k], model)
			if errors.Is(err, client.ErrNotFound) {
				return nil
			}
			return retriable(err)
		}))
	})
}

func (f *Fleet) remove() {
	workers := slices.DeleteFunc(Range(0, f.Workers), func(i int) bool { return !f.registered[i].Load() })
	err := bench.Run(context.WithoutCancel(f.Cluster), func(s *bench.Scenario) { f.Cluster.Unregister(s, f.Model, bench.Map(workers, f.ID)) })
	bench.Require(err == nil, ErrWorkersLeft, "model %s: %w", f.Model, err)
}

// Subscribe registers workers, unless a query server finds them itself, and calls first for each once it has a subscriber.
func (f *Fleet) Subscribe(workers []int, first func(worker int)) {
	server := f.Cluster.Server
	if server == nil {
		f.Register(workers)
	}
	for _, i := range workers {
		f.Cluster.Await("a subscriber", func() error {
			if f.Subscribed(i) || server != nil && server.Discards {
				return nil
			}
			return fmt.Errorf("no node has connected to worker %s at %s", f.ID(i), f.Registration(i).Endpoint)
		})
		first(i)
	}
}

func (f *Fleet) prefill(worker int) { f.Prefill(worker) }

// Load subscribes all workers, and publishes prompts until their caches are full.
func (f *Fleet) Load() {
	f.eachGroup(func(group []int) { f.Subscribe(group, f.prefill) })
	f.Fill()
}

// Fill publishes prompts until the workers' caches are full, and waits until the index has them.
func (f *Fleet) Fill() {
	for full := false; !full; {
		full = true
		f.eachGroup(func(group []int) {
			for _, i := range slices.DeleteFunc(group, f.Full) {
				f.Prefill(i)
				full = false
			}
		})
	}
}

// ReplaceHalf replaces a random half of the workers, which scatters their slots.
func (f *Fleet) ReplaceHalf() {
	for group := range slices.Chunk(rand.New(rand.NewPCG(1, 2)).Perm(f.Workers)[:f.Workers/2], Group) {
		f.Cluster.Unregister(f.Cluster.Scenario, f.Model, bench.Map(group, f.ID))
		for _, i := range group {
			bench.Check(f.Replace(i))
		}
		f.Subscribe(group, f.prefill)
	}
	f.Fill()
}

// eachGroup calls publish for groups of workers, at most one group ahead of the index, and waits for the last.
func (f *Fleet) eachGroup(publish func(workers []int)) {
	awaitPrevious := func() {}
	for from := 0; from < f.Workers; from += Group {
		publish(Range(from, min(from+Group, f.Workers)))
		await := f.MarkGroup(from, from+Group)
		awaitPrevious()
		awaitPrevious = await
		if f.AfterGroup != nil {
			f.AfterGroup()
		}
	}
	awaitPrevious()
}

// MarkGroup has those of the workers from to to-1 that exist store a marker. await waits until the index shows it.
func (f *Fleet) MarkGroup(from, to int) (await func()) {
	to = min(to, f.Workers)
	marker := f.Query(f.Mark(from, to))
	if f.PageSize == 1 && f.Cluster.given { // in a long fill, another group's marker can have the same token
		marker.Candidates = bench.Map(Range(from, to), f.ID)
	}
	return func() { f.Cluster.AwaitHolders(marker, to-from) }
}

// CatchUp waits until the index has read everything that the fleet has published. Each group of workers has its own
// marker, so that polls stay cheap.
func (f *Fleet) CatchUp() {
	var awaits []func()
	for from := 0; from < f.Workers; from += Group {
		awaits = append(awaits, f.MarkGroup(from, from+Group))
	}
	for _, await := range awaits {
		await()
	}
}

// Verify checks every worker's score for sampled prompts. With countBlocks, the nodes must also hold exactly the fleet's blocks.
func (f *Fleet) Verify(countBlocks bool) {
	c := f.Cluster
	f.CatchUp()
	if c.Server != nil && c.Server.Discards {
		return
	}
	if countBlocks {
		c.AwaitHeld(c.Timeout, f.Held(), f.Group.Window > 0) // nodes also count a hybrid model's checkpoints and ledger records
	}
	for i, p := range f.Samples(Samples) {
		if len(p.Tokens) > 0 { // else the worker has evicted no whole request, and no system prompt precedes it
			// The marker is in another partition, whose owners may be ahead.
			c.Await("the scores of a prompt of worker "+string(p.Worker), func() error { return f.Check(i, p) })
		}
	}
}

// Check compares the scores of the node in turn with the fleet's caches.
func (f *Fleet) Check(turn int, p pacedfleet.Prompt) error {
	got, _, err := f.Cluster.Scores(turn, f.Query(p.Tokens))
	if err != nil {
		return err
	}
	return workload.Compare(got, f.Scores(p))
}
