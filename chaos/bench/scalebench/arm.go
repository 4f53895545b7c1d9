package scalebench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/internal/slowclock"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	// operationsPerQuery is the mix of NVIDIA's load at block size 16: 3.49 M block operations and 1,944 queries a second.
	operationsPerQuery = 1795
	// maxImbalance is the most blocks of one node, over the mean, at which a cluster counts as settled.
	maxImbalance = 1.35
	// quietTime covers three of the leader's measurements, after which it may begin a move.
	quietTime = 10 * time.Second
	// acceptedAfter without a move, the leader has shown that it accepts a higher imbalance.
	acceptedAfter = 25 * time.Second
	settleTimeout = 10 * time.Minute
	joinsAtOnce   = 8
	// maxRepeats limits the windows of one arm and row that are played again.
	maxRepeats = 20
	// maxInFlight bounds the connections to an index that is behind.
	maxInFlight = 256
	// queryTimeout is long, because a slowed node's batching delays are long in real time.
	queryTimeout = 10 * time.Second
	// checkedPrompts is the number of the latest prompts whose scores must be exact after a workload.
	checkedPrompts = 20
	// routingDelay is the number of later queries after which a prompt reaches its worker, so that no query finds the
	// blocks of its own request.
	routingDelay = 5
)

// shape tells the arms of a row apart.
type shape struct {
	nodes int
	slow  int // the factor on its clocks; 1 = real nodes
}

func (s shape) String() string {
	if s.slow == 1 {
		return fmt.Sprint(s.nodes, " real")
	}
	return fmt.Sprint(s.nodes, " slowed")
}

// arm is a cluster with a fleet of its own. All arms get the same requests.
type arm struct {
	shape
	*driver.Fleet
	cfg     *Config
	clock   *slowclock.Clock // nil for real nodes
	gateway *pacedfleet.Gateway
	router  *client.Client
	prompts prompts
	latest  []pacedfleet.Request
	// mapIndex is the highest one after the latest load, and calmFor the number of loads in a row that have not
	// changed it.
	mapIndex uint64
	calmFor  int
}

// startArm starts a cluster, and subscribes its fleet.
func startArm(s *bench.Scenario, cfg *Config, sh shape, ownFirstBlocks bool) *arm {
	a := &arm{shape: sh, cfg: cfg}
	dir := s.TempDir()
	key := filepath.Join(dir, "cluster.key")
	bench.Check(os.WriteFile(key, []byte(strings.Repeat("5c", 32)), 0o600))
	settings := driver.Config{
		Command: cfg.Ours, Dir: dir, Env: []string{"GOMAXPROCS=1"}, Timeout: driver.DrainTimeout,
		// All nodes compete for the machine until their clocks slow down.
		Flags: []string{"--key-file", key, "--detection", "6s", "--snapshot-every", "0"},
	}
	if sh.slow > 1 {
		a.clock = bench.Must(slowclock.Create(filepath.Join(dir, "clock")))
		s.Cleanup(func() { bench.Check(a.clock.Close()) })
		a.clock.Slow(cfg.StartSlow)
		settings.Command = []string{cfg.Slowed}
		settings.Env = append(settings.Env, a.clock.Env())
	}
	s.Stage("start %v nodes", sh)
	cluster := driver.Start(s, settings, 1)
	s.Each(sh.nodes-1, joinsAtOnce, func(i int) { cluster.StartNode(1 + i) }) // one after another, each would cause its own moves
	a.Fleet = cluster.OpenFleet(pacedfleet.Config{Workers: cfg.workers(), Capacity: capacity, Seed: cfg.Seed, OwnFirstBlocks: ownFirstBlocks})
	for i := range a.Workers {
		if a.clock != nil {
			a.SetClock(i, a.clock.Now)
		}
	}
	s.Stage("register at %v nodes", sh)
	a.Subscribe(driver.Range(0, a.Workers), a.Announce)
	a.gateway = a.NewGateway(operationsPerQuery)
	a.router = cluster.RouterClient(queryTimeout)
	return a
}

// fill replaces the content of the caches with that of a workload, as fast as the cluster reads it.
func (a *arm) fill(w traffic) {
	a.prompts = w.begin(a.cfg, rand.New(rand.NewPCG(a.cfg.Seed, 1)))
	a.gateway.BeginTrace()
	a.Cluster.Stage("%s: fill %v nodes", w.name, a.shape)
	const steps = 4
	for range steps {
		for end := a.gateway.Stored() + a.Workers*capacity/steps; a.gateway.Stored() < end; {
			a.gateway.Serve(a.gateway.Resolve(a.prompts()))
			a.gateway.Hurry()
		}
		a.CatchUp()
	}
}

// settle waits until the leader has spread the blocks, and moves nothing more without load.
func (a *arm) settle() {
	if a.cfg.Quick {
		return
	}
	c := a.Cluster
	c.Stage("wait for %v nodes to settle", a.shape)
	var index uint64
	var changed time.Time
	c.AwaitRestBy(driver.Rest{
		Interval: 2 * time.Second,
		Limit:    settleTimeout,
		Activity: func() error {
			status, err := driver.Get[api.Status](c, c.Node(0), "status")
			if err != nil || status.Cluster.MapIndex == index {
				return err
			}
			index = status.Cluster.MapIndex
			changed = time.Now()
			return errors.New("the shard map still changes")
		},
		Quiet: func() time.Duration { return quietTime * time.Duration(a.cfg.StartSlow) },
		Confirm: func() error {
			if time.Since(changed) > acceptedAfter*time.Duration(a.cfg.StartSlow) {
				return c.Balanced()
			}
			return c.Even(maxImbalance)
		},
	})
}

// running lets the nodes' clocks run during some steps.
func (a *arm) running(steps func()) {
	if a.clock != nil {
		a.clock.Slow(a.slow)
		defer a.clock.Stop()
	}
	steps()
}

// window is what one measurement has found.
type window struct {
	cores                           []float64 // by node, as it appears to the node
	queries, incomplete, operations float64
	rpcs, allRPCs                   float64 // the second includes those for leases, probes and this benchmark's scrapes
	topsUsed, topBytes              float64
	late                            time.Duration // how much longer than planned the fleet took
}

// play sends the load for some real time. Each request is a query, and then the batches of the worker that serves it.
func (a *arm) play(length time.Duration) (w window) {
	var queries errgroup.Group
	queries.SetLimit(maxInFlight)
	var complete atomic.Int64
	ask := func(q client.Query) {
		w.queries++
		queries.TryGo(func() error {
			if scores, err := a.router.QueryRanks(a.Cluster, q); err == nil && !scores.Partial && !scores.Stale {
				complete.Add(1)
			}
			return nil
		})
	}
	load := pacedfleet.Task{PerSecond: a.cfg.Queries / float64(a.slow) * pacedfleet.RequestBatches, Do: func(n int, _ time.Duration) {
		if n%pacedfleet.RequestBatches != 0 {
			a.gateway.Decode()
			return
		}
		r := a.gateway.Resolve(a.prompts())
		ask(a.Query(a.gateway.Tokens(r)))
		a.latest = append(a.latest[max(0, len(a.latest)-checkedPrompts+1):], r)
		if routed := len(a.latest) - 1 - routingDelay; routed >= 0 {
			a.gateway.Serve(a.latest[routed])
		}
	}}

	published := a.Published().Operations
	usage := a.Cluster.Measure(func() { bench.Check(pacedfleet.Play(a.Cluster, length, load)) })
	_ = queries.Wait() // they return no error
	w.cores = bench.Map(usage.Each, func(cpu float64) float64 { return cpu / length.Seconds() * float64(a.slow) })
	w.incomplete = w.queries - float64(complete.Load())
	w.operations = float64(a.Published().Operations - published)
	w.late = time.Duration(usage.Wall*float64(time.Second)) - length
	return w
}

// shorten returns the arm's part of a real duration. Real nodes get many times as many requests in it.
func (a *arm) shorten(d time.Duration) time.Duration {
	if a.slow == 1 {
		return d / 4
	}
	return d
}

// warmUp plays the load before a row's first window.
func (a *arm) warmUp() {
	a.noteMap()
	a.play(a.shorten(a.cfg.Warm))
	if a.clock == nil { // all arms warm up together, which can leave real nodes behind
		a.CatchUp()
	}
	a.noteMap()
}

// noteMap follows the shard map after each load.
func (a *arm) noteMap() {
	before := a.mapIndex
	a.mapIndex = a.Cluster.MapIndex()
	a.calmFor++
	if a.mapIndex != before || a.Cluster.Balanced() != nil {
		a.calmFor = 0
	}
}

// measureAtRest adds a window to r during which the shard map stood still, as it did during the load before: tops
// return only some time after a handover. It also repeats a window in which a stall has kept the fleet from its load.
//
// An idle cluster cannot settle for good. The leader balances streams by their number until it has measured their
// rates, which it does in the first seconds of load.
func (a *arm) measureAtRest(r *result) {
	for {
		w := a.measure()
		a.noteMap()
		atRest := a.calmFor >= 2
		if atRest && w.late <= maxLate || r.repeats == maxRepeats {
			r.windows = append(r.windows, w)
			r.mapChanged = r.mapChanged || !atRest
			return
		}
		r.repeats++
	}
}

// measure plays one window.
func (a *arm) measure() (w window) {
	before := driver.Scrape(a.Cluster.Nodes()...)
	a.running(func() {
		a.Cluster.Stage("%v nodes", a.shape)
		w = a.play(a.shorten(a.cfg.Window))
	})
	after := driver.Scrape(a.Cluster.Nodes()...)
	growth := func(name, label string) float64 { return after.Sum(name, label) - before.Sum(name, label) }
	w.rpcs = growth("query_rpcs_total", "")
	w.allRPCs = growth("link_rpcs_total", `kind="made"`)
	w.topsUsed = growth("query_tops_used_total", "")
	w.topBytes = after.Sum("query_tops_bytes", "")
	return w
}

// verify checks every worker's score for the latest prompts.
func (a *arm) verify() {
	a.CatchUp()
	for turn, r := range a.latest {
		a.Cluster.Await("the scores of a recent prompt", func() error {
			got, _, err := a.Cluster.Scores(turn, a.Query(a.gateway.Tokens(r)))
			if err != nil {
				return err
			}
			return workload.Compare(got, a.gateway.Scores(r))
		})
	}
}

// profile writes a CPU profile of each node into dir. It plays for one second of the nodes' time, which is the
// shortest that they offer.
func (a *arm) profile(dir string) {
	bench.Check(os.MkdirAll(dir, 0o755))
	ctx, cancel := context.WithTimeout(a.Cluster, driver.DrainTimeout)
	defer cancel()
	nodes := a.Cluster.Nodes()
	wait := a.Cluster.Go(func() {
		a.Cluster.Each(len(nodes), len(nodes), func(i int) {
			profile := bench.Must(nodes[i].Profile(ctx, "profile?seconds=1"))
			bench.Check(os.WriteFile(filepath.Join(dir, nodes[i].Name+".pprof"), profile, 0o644))
		})
	})
	a.play(time.Duration(a.slow) * time.Second)
	wait()
	a.Cluster.Stage("wrote profiles into %s", dir)
}
