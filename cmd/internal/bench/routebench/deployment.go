package routebench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/mockfleet"
	"github.com/kvcluster/kvcluster/transport"
)

// settleTime lets new routers subscribe, replay events and join their mesh while the trace is paused.
const settleTime = 3 * time.Second

// Programs locates the routers.
type Programs struct {
	Kvcluster          string
	Rivals             string // directory with smg and vllm-router
	Envoy, EnvoyConfig string
	Flags              map[Policy][]string // appended to a router's command
}

// generation is a set of processes that start and stop together.
type generation struct {
	urls      []string
	processes []*rig.Process
	ready     []string      // URL of each process that responds with 200 once it can route
	startup   time.Duration // CPU time before the first request
	open      int           // requests in flight
}

// deployment runs the replicas of one router as processes, behind a round-robin load balancer.
type deployment struct {
	Programs
	policy   Policy
	replicas int
	fleet    *mockfleet.Fleet

	dir      string // for logs
	started  int    // processes so far
	index    generation
	current  *generation
	replaced *generation // until its last request ends
	meshSeed string      // address of a running smg
	peers    []string    // metrics addresses of the old and new replicas
	spent    time.Duration
	stopping sync.WaitGroup
}

func (d *deployment) start(ctx context.Context) (err error) {
	if d.dir, err = os.MkdirTemp("", "kvcluster-routers-"); err != nil {
		return err
	}
	if d.policy.ours() {
		if err := d.startIndex(ctx); err != nil {
			return err
		}
	}
	if err := d.replace(ctx); err != nil {
		return err
	}
	d.index.startup, err = d.index.cpu()
	return err
}

// replace starts new replicas, as a rollout does. The old ones finish their requests.
func (d *deployment) replace(ctx context.Context) (err error) {
	g := &generation{}
	d.current, d.replaced = g, d.current
	if err := d.startReplicas(ctx, g); err != nil {
		return err
	}
	transport.Sleep(ctx, settleTime)
	if g.startup, err = g.cpu(); err != nil {
		return err
	}
	return d.retire()
}

func (d *deployment) run(g *generation, ready string, command ...string) error {
	d.started++
	name := fmt.Sprint(filepath.Base(command[0]), "-", d.started)
	p, err := (&rig.Launcher{Command: command, Dir: d.dir}).Run(name)
	if err == nil {
		g.processes, g.ready = append(g.processes, p), append(g.ready, ready)
	}
	return err
}

func (g *generation) await(ctx context.Context) error {
	for i, url := range g.ready {
		if err := g.processes[i].AwaitHTTP(ctx, url); err != nil {
			return err
		}
	}
	return nil
}

// route returns the replica for the nth request.
func (d *deployment) route(n int, session uint32) (url string, via *generation) {
	if d.policy == SMGSticky {
		n = int(session)
	}
	d.current.open++
	return d.current.urls[n%len(d.current.urls)], d.current
}

func (d *deployment) finished(via *generation) error {
	via.open--
	return d.retire()
}

func (d *deployment) retire() error {
	old := d.replaced
	if old == nil || old.open > 0 {
		return nil
	}
	used, err := old.cpu()
	d.spent, d.replaced = d.spent+used, nil
	d.stopping.Go(func() { rig.StopAll(old.processes) })
	return err
}

func (g *generation) cpu() (time.Duration, error) {
	sum := -g.startup
	for _, p := range g.processes {
		used, err := p.CPU()
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// cpu returns the CPU time of all routers and their index, without start-up.
func (d *deployment) cpu() (time.Duration, error) {
	routers, err := d.current.cpu()
	index, indexErr := d.index.cpu()
	return d.spent + routers + index, errors.Join(err, indexErr)
}

// close stops all processes. It keeps their logs if the replay failed.
func (d *deployment) close(failure error) error {
	all := slices.Clone(d.index.processes)
	for _, g := range []*generation{d.current, d.replaced} {
		if g != nil {
			all = append(all, g.processes...)
		}
	}
	rig.StopAll(all)
	d.stopping.Wait()
	if failure != nil && !errors.Is(failure, context.Canceled) {
		return fmt.Errorf("%w; logs are in %s", failure, d.dir)
	}
	return errors.Join(failure, os.RemoveAll(d.dir))
}
