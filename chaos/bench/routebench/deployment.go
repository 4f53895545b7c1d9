package routebench

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/e2e/envoy"
	"github.com/kvcluster/kvcluster/chaos/rig"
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

// deployment runs the replicas of one router as processes, behind a round-robin load balancer. Its cluster is the
// index node of our routers, and is empty for the others.
type deployment struct {
	*driver.Cluster
	Programs
	policy   Policy
	replicas int
	fleet    *mockfleet.Fleet

	routers  []*rig.Process // all so far
	index    generation
	current  *generation
	replaced *generation // until its last request ends
	meshSeed string      // address of a running smg
	peers    []string    // metrics addresses of the old and new replicas
	spent    time.Duration
	finished bool
}

// deploy starts the routers and their index. They stop with the scenario, which keeps their logs unless finish was called
// or an interrupt has ended outer.
func deploy(outer context.Context, s *bench.Scenario, programs Programs, policy Policy, replicas int, fleet *mockfleet.Fleet) *deployment {
	d := &deployment{Programs: programs, policy: policy, replicas: replicas, fleet: fleet}
	dir := bench.Must(os.MkdirTemp("", "kvcluster-routers-"))
	s.Cleanup(func() {
		bench.Require(d.finished || outer.Err() != nil, bench.ErrCluster, "the routers' logs are in %s", dir)
		bench.Check(os.RemoveAll(dir))
	})
	// The rivals write no snapshots either.
	d.Cluster = driver.Start(s, driver.Config{Command: []string{d.Kvcluster}, Dir: dir, Flags: []string{"--snapshot-every", "0"}}, 0)
	s.Cleanup(func() { rig.StopAll(d.routers) })
	if policy.ours() {
		d.index.processes = []*rig.Process{d.StartNode(0).Process}
		bench.Check(fleet.Register(s, d.Servers(), "engine"))
	}
	d.replace()
	d.index.skipCPU()
	return d
}

// replace starts new replicas, as a rollout does. The old ones finish their requests.
func (d *deployment) replace() {
	d.current, d.replaced = &generation{}, d.current
	d.startReplicas(d.current)
	d.Sleep(settleTime)
	d.current.skipCPU()
	d.retire()
}

func (d *deployment) startReplicas(g *generation) {
	var pickers []envoy.Picker
	free := bench.Must(rig.FreeAddresses(3 * d.replicas))
	for at := range slices.Chunk(free, 3) {
		d.peers = append(d.peers, at[1])
	}
	for at := range slices.Chunk(free, 3) {
		command, ready := d.command(at)
		l := rig.Launcher{Command: slices.Concat(command, d.Programs.Flags[d.policy]), Dir: d.Dir}
		d.add(g, bench.Must(l.Run(fmt.Sprint(filepath.Base(command[0]), "-", len(d.routers)+1))))
		g.ready = append(g.ready, ready)
		g.urls, pickers = append(g.urls, "http://"+at[0]), append(pickers, envoy.Picker{Address: at[0], Health: at[2]})
		if d.policy == SMG && d.meshSeed == "" { // the others join it
			d.meshSeed = at[2]
			d.await(g)
		}
	}
	d.await(g)
	if d.policy == Envoy {
		gateway := bench.Must(envoy.Start(d, envoy.Options{Binary: d.Envoy, Config: d.EnvoyConfig, Dir: d.Dir, Pickers: pickers}))
		g.urls = []string{gateway.URL}
		d.add(g, gateway.Process)
	}
}

func port(address string) string { return address[strings.LastIndex(address, ":")+1:] }

// command returns the command line of one replica, which serves on at[0] and has its metrics
// on at[1]. smg's manual advises a low threshold for bursts. Its event-driven mode needs gRPC engines.
// SMGSticky has no mesh: the load balancer keeps each session on one replica.
func (d *deployment) command(at []string) (command []string, ready string) {
	listen, url := at[0], "http://"+at[0]
	switch d.policy {
	case Proxy, Envoy:
		command = []string{d.Kvcluster, "proxy"}
		if d.policy == Envoy {
			command = []string{d.Kvcluster, "picker", "--health-listen", at[2]}
		}
		return append(command, "--server", d.Servers(), "--listen", listen, "--metrics-listen", at[1], "--load-peers", strings.Join(d.peers, ",")), "http://" + at[1] + "/ready"
	case SMG, SMGSticky:
		command = []string{
			filepath.Join(d.Rivals, "smg"), "launch", "--policy", "cache_aware", "--disable-tokenizer-autoload", "--log-level", "warn",
			"--load-monitor-interval", "1", "--balance-abs-threshold", "4",
		}
		if d.policy == SMG && d.replicas > 1 {
			command = append(command, "--enable-mesh", "--mesh-host", "127.0.0.1", "--mesh-port", port(at[2]))
			if d.meshSeed != "" {
				command = append(command, "--mesh-peer-urls", d.meshSeed)
			}
		}
	case VLLMCache:
		command = []string{filepath.Join(d.Rivals, "vllm-router"), "--policy", "cache_aware", "--log-level", "error"}
	case VLLMKV:
		command = []string{
			filepath.Join(d.Rivals, "vllm-router"), "--policy", "kv_aware", "--log-level", "error",
			"--kv-event-model", model, "--kv-event-block-size", strconv.Itoa(blockSize),
		}
		for i, engine := range d.fleet.Engines {
			at, worker := engine.Endpoint(), d.fleet.URLs[i]
			command = append(command, "--kv-event-source", worker+"="+at.Publish, "--kv-event-replay-source", worker+"="+at.Replay)
		}
	}
	return slices.Concat(command, []string{
		"--host", "127.0.0.1", "--port", port(at[0]), "--prometheus-host", "127.0.0.1", "--prometheus-port", port(at[1]), "--worker-urls",
	}, d.fleet.URLs), url + "/readiness"
}

func (d *deployment) add(g *generation, router *rig.Process) {
	g.processes = append(g.processes, router)
	d.routers = append(d.routers, router)
}

func (d *deployment) await(g *generation) {
	for i, url := range g.ready {
		bench.Check(g.processes[i].AwaitHTTP(d, url))
	}
}

// route returns the replica for the nth request.
func (d *deployment) route(n int, session uint32) (url string, via *generation) {
	if d.policy == SMGSticky {
		n = int(session)
	}
	d.current.open++
	return d.current.urls[n%len(d.current.urls)], d.current
}

// retire stops the replaced replicas after their last request.
func (d *deployment) retire() {
	if old := d.replaced; old != nil && old.open == 0 {
		d.spent, d.replaced = d.spent+old.cpu(), nil
		d.Go(func() { rig.StopAll(old.processes) })
	}
}

func (g *generation) cpu() time.Duration {
	sum := -g.startup
	for _, p := range g.processes {
		sum += bench.Must(p.CPU())
	}
	return sum
}

// skipCPU counts the CPU time so far as start-up.
func (g *generation) skipCPU() { g.startup += g.cpu() }

// finish returns the CPU time of all routers and of their index, without start-up.
func (d *deployment) finish() (routers, index time.Duration) {
	routers, index = d.spent+d.current.cpu(), d.index.cpu()
	d.finished = true
	return routers, index
}
