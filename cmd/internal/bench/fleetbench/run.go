package fleetbench

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/workload"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	fleetNodes, fleetReplicas = 3, 2
	fleetClients              = 8 // that register and unregister at the same time
	fleetTimeout              = 5 * time.Minute
	fleetScrapes              = 3
	// scrapePause outlasts a node's cache of other nodes' streams.
	scrapePause = 300 * time.Millisecond
)

// fleetRun takes one cluster through all phases.
type fleetRun struct {
	cfg     *Config
	program string
	engines *fleetEngines
	workers int

	nodes   []*harness.Node // the live ones
	figures map[string]float64
}

func (r *fleetRun) measure(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "kvcluster-fleet-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	defer func() { rig.StopAll(r.nodes) }()
	if err := r.start(ctx, dir); err != nil {
		return err
	}
	r.figures = map[string]float64{}
	if r.cfg.Arrivals > 0 {
		return r.arrivals(ctx, dir)
	}
	for _, phase := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"register", r.register}, {"idle", r.idle}, {"metrics", r.scrape}, {"dump", r.dump}, {"unregister", r.unregister}, {"failover", r.failover},
	} {
		if r.cfg.Progress != nil {
			r.cfg.Progress(fmt.Sprintf("%s, %d workers: %s", filepath.Base(r.program), r.workers, phase.name))
		}
		if err := phase.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", phase.name, err)
		}
	}
	return nil
}

// start runs the nodes with default settings.
func (r *fleetRun) start(ctx context.Context, dir string) error {
	l := &rig.Launcher{Command: []string{r.program}, Dir: dir}
	for i := range fleetNodes {
		b, err := harness.StartNode(ctx, l, i, fleetTimeout)
		if err != nil {
			return err
		}
		r.nodes = append(r.nodes, b)
	}
	return harness.Settled(ctx, r.nodes, fleetReplicas, time.Second)
}

// timed returns the wall and CPU seconds of fn.
func (r *fleetRun) timed(fn func() error) (wall, cpu float64, err error) {
	used, err := harness.UsageOf(r.nodes, fn)
	return used.Wall.Seconds(), used.CPU.Seconds(), err
}

// each calls fn for n workers, spread over clients and nodes.
func (r *fleetRun) each(n int, fn func(c *client.Client, worker int) error) error {
	var g errgroup.Group
	g.SetLimit(fleetClients)
	for i := range n {
		g.Go(func() error { return fn(r.nodes[i%len(r.nodes)].HTTP, i) })
	}
	return g.Wait()
}

// awaitHolders waits until every node credits exactly n workers with the whole prompt, in a
// complete response.
func (r *fleetRun) awaitHolders(ctx context.Context, prompt []uint32, n int) error {
	deadline := time.Now().Add(fleetTimeout)
	for _, b := range r.nodes {
		for {
			holders := 0
			scores, err := b.HTTP.Query(ctx, client.Query{Model: workload.Model, Tokens: prompt})
			if err == nil {
				for _, s := range scores.Instances {
					if s.Longest == uint64(len(prompt)) {
						holders++
					}
				}
				if holders == n && scores.Complete() {
					break
				}
				err = fmt.Errorf("%w: %s credits %d of %d workers; missing: %q", bench.ErrCluster, b.Name, holders, n, scores.Missing)
			}
			if time.Now().After(deadline) {
				return err
			}
			if err := b.Alive(); err != nil {
				return err
			}
			// A response grows with the fleet, so polling slows down to keep its cost constant.
			if err := transport.Sleep(ctx, 20*time.Millisecond+time.Duration(n)*50*time.Microsecond); err != nil {
				return err
			}
		}
	}
	return nil
}

// register lasts until every worker's history has been replayed.
func (r *fleetRun) register(ctx context.Context) (err error) {
	r.figures[fleetRegister], r.figures[fleetRegisterCPU], err = r.timed(func() error { return r.registerFirst(ctx, r.workers) })
	return err
}

// registerFirst registers the first n workers, and waits for the whole fleet.
func (r *fleetRun) registerFirst(ctx context.Context, n int) error {
	err := r.each(n, func(c *client.Client, i int) error {
		p := r.engines.Publishers[i]
		return c.Post(ctx, "/register", map[string]any{
			"instance_id": i, "model_name": workload.Model, "block_size": fleetBlockSize,
			"endpoint": p.Endpoint(), "replay_endpoint": p.ReplayEndpoint(),
		}, nil)
	})
	if err != nil {
		return err
	}
	return r.awaitHolders(ctx, r.engines.prompt, r.workers)
}

func (r *fleetRun) idle(ctx context.Context) error {
	prompt, err := r.engines.mark(r.workers)
	if err != nil {
		return err
	}
	if err := r.awaitHolders(ctx, prompt, r.workers); err != nil {
		return err
	}
	if err := transport.Sleep(ctx, r.cfg.Quiet); err != nil {
		return err
	}
	wall, cpu, err := r.timed(func() error { return transport.Sleep(ctx, r.cfg.Idle) })
	if err != nil {
		return err
	}
	r.figures[fleetIdleCPU] = 1000 * cpu / wall
	for _, b := range r.nodes {
		files, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", b.PID()))
		if err != nil {
			return err
		}
		r.figures[fleetFiles] += float64(len(files))
		r.figures[fleetRSS] += b.Memory("VmRSS") / (1 << 20)
	}
	return nil
}

// scrape gets /metrics with gzip, as Prometheus does.
func (r *fleetRun) scrape(ctx context.Context) error {
	for i := range fleetScrapes {
		var body []byte
		_, cpu, err := r.timed(func() error { return r.nodes[i%len(r.nodes)].HTTP.Get(ctx, "/metrics", nil, &body) })
		if err != nil {
			return err
		}
		r.figures[fleetMetricsCPU] += 1000 * cpu / fleetScrapes
		if err := transport.Sleep(ctx, scrapePause); err != nil {
			return err
		}
	}
	return nil
}

func (r *fleetRun) dump(ctx context.Context) (err error) {
	var body []byte
	if _, r.figures[fleetDumpCPU], err = r.timed(func() error { return r.nodes[0].HTTP.Get(ctx, "/dump", nil, &body) }); err != nil {
		return err
	}
	want := 0
	for _, batches := range r.engines.next[:r.workers] {
		want += 2*fleetBlocks + int(batches) - 2 // every batch after the first two is a mark
	}
	if got := bytes.Count(body, []byte(`"block_hash"`)); got != want {
		return fmt.Errorf("%w: the dump has %d blocks, expected %d", bench.ErrWrongAnswers, got, want)
	}
	return nil
}

// failover kills an owner of the shared prompt, and lasts until a block that every engine
// stores afterwards is credited.
func (r *fleetRun) failover(ctx context.Context) (err error) {
	var shards api.Shards
	if err := r.nodes[0].HTTP.Get(ctx, "/shards", nil, &shards); err != nil {
		return err
	}
	victim := len(r.nodes) - 1
	for _, p := range shards.Partitions {
		if p.Blocks > 0 && len(p.Owners) > 0 {
			victim = slices.IndexFunc(r.nodes, func(b *harness.Node) bool { return b.Name == p.Owners[len(p.Owners)-1].Name })
		}
	}
	dead := r.nodes[victim]
	r.nodes = slices.Delete(r.nodes, victim, victim+1)
	defer dead.Stop()
	r.figures[fleetFailover], r.figures[fleetFailoverCPU], err = r.timed(func() error {
		if !dead.Kill() {
			return dead.Alive()
		}
		prompt, err := r.engines.mark(r.workers)
		if err != nil {
			return err
		}
		return r.awaitHolders(ctx, prompt, r.workers)
	})
	return err
}

// unregister removes as many workers as the smallest fleet has, and then registers them again.
func (r *fleetRun) unregister(ctx context.Context) (err error) {
	n := r.cfg.Workers[0]
	r.figures[fleetUnregister], r.figures[fleetUnregisterCPU], err = r.timed(func() error {
		return r.each(n, func(c *client.Client, i int) error {
			return c.Post(ctx, "/unregister", map[string]any{"instance_id": i, "model_name": workload.Model}, nil)
		})
	})
	if err == nil && n < r.workers { // without workers, the model is unknown
		err = r.awaitHolders(ctx, r.engines.prompt, r.workers-n)
	}
	if err != nil {
		return err
	}
	if err := r.registerFirst(ctx, n); err != nil {
		return err
	}
	return harness.Settled(ctx, r.nodes, fleetReplicas, time.Second)
}
