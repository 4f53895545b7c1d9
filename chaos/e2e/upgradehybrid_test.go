package e2e

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cluster/member"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// hybridWorkers is the size of each fleet. One half of it is queried while the other publishes. Each owner has
	// enough of them to treat those with equal scores as a set.
	hybridWorkers = 70
	// departedWorkers leave each fleet after it has registered in random order, so its slots have gaps.
	departedWorkers = 20
)

var errMarked = errors.New("no complete response")

// hybridUpgrade is a cluster with one fleet for each hybrid layout, and a plain one.
type hybridUpgrade struct {
	*testing.T
	*processes
	fleets  map[string]*pacedfleet.Fleet // by model
	cases   [2][]pacedfleet.Case         // by half of the workers
	clients atomic.Pointer[map[string]*client.Client]
	random  *rand.Rand // used by one goroutine at a time
}

// Every response that is not marked must be exact: during each restart, in the mixed cluster, in its failover,
// and while the protocol rises.
func TestHybridRollingUpgrade(t *testing.T) {
	testtier.System.Require(t)
	overlap(t, mostlyIdle)
	u := &hybridUpgrade{T: t, processes: startCluster(t, 0), fleets: map[string]*pacedfleet.Fleet{}}
	u.random = rand.New(rand.NewPCG(1, 2))
	striped := []string{"--stripe-from", "100"} // so that queries merge the responses of both releases
	for _, name := range []string{"n1", "n2", "n3"} {
		if err := u.startRelease(t, previousRelease, name, striped...); err != nil {
			t.Fatal(err)
		}
	}
	u.awaitBalanced(3)
	u.connect()
	u.register("window", pacedfleet.Window)
	u.register("mamba", pacedfleet.Mamba)
	u.register("plain", pacedfleet.StateGroup{})
	u.converse(0)
	u.converse(1)
	u.requireCheckpointsAndHostHits()
	u.awaitExact()

	for i, name := range []string{"n1", "n2", "n3"} {
		protocol := previousRelease.protocol
		if name == "n3" {
			protocol = member.MaxProtocol
		}
		u.underTraffic(i%2, func() {
			if name == "n2" { // one node of each release remains
				u.kill(name)
				u.connect()
				u.awaitFailover(i % 2)
			} else {
				u.terminate(name)
			}
			u.start(name, striped...)
			u.connect()
			u.awaitBalanced(3)
			u.awaitProtocol(protocol)
		})
		u.awaitExact()
	}
}

// connect gives each running node a client of its own, which asks no other node.
func (u *hybridUpgrade) connect() {
	clients := map[string]*client.Client{}
	for name, p := range u.nodes {
		index, err := client.New(p.url, time.Minute)
		if err != nil {
			u.Fatal(err)
		}
		u.Cleanup(index.Close)
		clients[name] = index
	}
	u.clients.Store(&clients)
}

// register adds a fleet with a host tier, and fills its caches.
func (u *hybridUpgrade) register(model string, group pacedfleet.StateGroup) {
	f, err := pacedfleet.Open(u.Context(), pacedfleet.Config{
		Workers:      hybridWorkers + departedWorkers,
		PromptBlocks: 20,
		Turns:        3,
		Batches:      3,
		Capacity:     100,
		HostCapacity: 250,
		Engine:       pacedfleet.Engine{Group: group},
		Libzmq:       true,
		Replay:       true,
	})
	if err != nil {
		u.Fatal(err)
	}
	u.Cleanup(f.Close)
	u.fleets[model] = f
	index := (*u.clients.Load())["n1"]
	for _, i := range u.random.Perm(f.Workers) {
		r := f.Registration(i)
		r.Model = model
		r.Instance = api.ID(model) + r.Instance
		if _, err := index.Register(u.Context(), r); err != nil {
			u.Fatal(err)
		}
		await(u.T, time.Minute, func() string {
			if !f.Subscribed(i) {
				return fmt.Sprintf("worker %s has no subscriber", r.Instance)
			}
			return ""
		})
		for !f.Full(i) {
			f.Complete(i)
		}
	}
	for i := hybridWorkers; i < f.Workers; i++ {
		if err := index.Unregister(u.Context(), api.ID(model)+pacedfleet.ID(i), model); err != nil {
			u.Fatal(err)
		}
	}
}

// converse has one half of the workers serve new conversations, which replace their cases.
func (u *hybridUpgrade) converse(half int) {
	u.cases[half] = nil
	for model, f := range u.fleets {
		for i := half; i < hybridWorkers; i += 2 {
			for _, c := range f.NewCases(i) {
				c.Query.Model = model
				u.cases[half] = append(u.cases[half], c)
			}
		}
	}
}

func (u *hybridUpgrade) requireCheckpointsAndHostHits() {
	var checkpoint, host bool
	for _, c := range u.cases[0] {
		checkpoint = checkpoint || pacedfleet.SystemTokens < c.Own.GPU && c.Own.GPU < c.Own.Prefixes.FullAttention
		host = host || c.Own.CPU > c.Own.GPU
	}
	if !checkpoint || !host {
		u.Fatalf("a score ends at a checkpoint: %v; a score continues in host memory: %v", checkpoint, host)
	}
}

// drawQuery asks for all workers, the best ones, or random candidates.
func (u *hybridUpgrade) drawQuery(c *pacedfleet.Case) client.Query {
	q := c.Query
	q.Prefixes = true
	switch u.random.IntN(3) {
	case 0:
		q.TopK = 1 + u.random.IntN(hybridWorkers)
	case 1:
		for _, i := range u.random.Perm(hybridWorkers)[:1+u.random.IntN(hybridWorkers)] {
			q.Candidates = append(q.Candidates, api.ID(q.Model)+pacedfleet.ID(i))
		}
	}
	return q
}

// check compares the scores and prefixes of a random query.
func (u *hybridUpgrade) check(index *client.Client, c *pacedfleet.Case) error {
	q := u.drawQuery(c)
	scores, err := index.Query(u.Context(), q)
	if err != nil || !scores.Complete() {
		return fmt.Errorf("%w: %+v, %v", errMarked, scores, err)
	}
	if want := min(q.TopK, c.Holders(hybridWorkers, false)); q.TopK > 0 && len(scores.Instances) != want {
		return fmt.Errorf("%s lists %d workers for top_k %d, want %d", q.Model, len(scores.Instances), q.TopK, want)
	}
	for i := range hybridWorkers {
		id := pacedfleet.ID(i)
		score, listed := scores.Instances[q.Model+string(id)]
		want := c.Of(id)
		lostTie := q.TopK > 0 && !listed && want.Tiers == c.Others.Tiers
		if lostTie || q.Candidates != nil && !slices.Contains(q.Candidates, api.ID(q.Model)+id) {
			want = pacedfleet.Holding{}
		}
		got := pacedfleet.Holding{Tiers: api.Tiers{GPU: score.GPU, CPU: score.CPU, Disk: score.Disk}, Prefixes: score.Prefixes["0"]}
		if got != want {
			return fmt.Errorf("%s worker %s has %+v of a prompt of worker %s, want %+v", q.Model, id, got, c.Worker, want)
		}
	}
	return nil
}

// awaitExact waits until every node has a complete and exact response for every case.
func (u *hybridUpgrade) awaitExact() {
	u.Helper()
	await(u.T, time.Minute, func() string {
		for name, index := range *u.clients.Load() {
			for _, cases := range u.cases {
				for i := range cases {
					if err := u.check(index, &cases[i]); err != nil {
						return fmt.Sprintf("%s: %v", name, err)
					}
				}
			}
		}
		return ""
	})
}

// awaitFailover waits until every running node has given a complete response for each case of one half. They need not
// come in a row, because a node that waits for a busy core rightly marks some responses as behind.
func (u *hybridUpgrade) awaitFailover(half int) {
	u.Helper()
	completed := map[string]int{} // cases, by node
	await(u.T, time.Minute, func() string {
		for name, index := range *u.clients.Load() {
			for _, c := range u.cases[half][completed[name]:] {
				if scores, err := index.Query(u.Context(), c.Query); err != nil || !scores.Complete() {
					return fmt.Sprintf("%s: %+v, %v", name, scores, err)
				}
				completed[name]++
			}
		}
		return ""
	})
}

// underTraffic queries all nodes for one half of the workers during change, while the other half publishes.
func (u *hybridUpgrade) underTraffic(queried int, change func()) {
	u.Helper()
	ctx, cancel := context.WithCancel(u.Context())
	ended := make(chan struct{})
	exact, marked := map[string]int{}, 0
	go func() {
		defer close(ended)
		for n := 0; ctx.Err() == nil; n++ {
			if n%10 == 0 {
				u.converse(1 - queried)
			}
			for name, index := range *u.clients.Load() {
				err := u.check(index, &u.cases[queried][n%len(u.cases[queried])])
				switch {
				case err == nil:
					exact[name]++
				case errors.Is(err, errMarked):
					marked++
				default:
					u.Errorf("%s: %v", name, err)
					return
				}
			}
			time.Sleep(5 * time.Millisecond)
		}
	}()
	defer func() {
		cancel()
		<-ended
		u.Logf("exact responses: %v; %d were marked or failed", exact, marked)
		if len(exact) < 2 {
			u.Error("a node that kept running gave no complete response")
		}
	}()
	change()
}
