package streamsbench

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/e2e/envoy"
	"github.com/kvcluster/kvcluster/chaos/rig"
)

// Policy names a router.
type Policy string

// The routers.
const (
	Proxy Policy = "proxy"
	Envoy Policy = "envoy" // with our picker
	SMG   Policy = "smg"
)

// settleTime lets a new router subscribe and find its engines.
const settleTime = 3 * time.Second

// Programs locates the routers.
type Programs struct {
	Kvcluster          string
	Rivals             string // directory with smg
	Envoy, EnvoyConfig string
	Flags              map[Policy][]string // appended to a router's command
}

// processGroup is a set of processes whose CPU time is counted together.
type processGroup struct {
	processes []*rig.Process
	startup   time.Duration // CPU time before the first measured request
}

// deployment runs one router as a process. Its cluster is the index node of our routers, and is empty for smg.
type deployment struct {
	*driver.Cluster
	Programs
	policy Policy
	fleet  *mockfleet.Fleet

	url      string // receives the requests
	router   processGroup
	index    processGroup
	finished bool
}

// deploy starts the router and its index. They stop with the scenario, which keeps their logs unless finish was called
// or an interrupt has ended outer.
func deploy(outer context.Context, s *bench.Scenario, programs Programs, policy Policy, fleet *mockfleet.Fleet) *deployment {
	d := &deployment{Programs: programs, policy: policy, fleet: fleet}
	dir := bench.Must(os.MkdirTemp("", "kvcluster-routers-"))
	s.Cleanup(func() {
		bench.Require(d.finished || outer.Err() != nil, bench.ErrCluster, "the routers' logs are in %s", dir)
		bench.Check(os.RemoveAll(dir))
	})
	// smg writes no snapshots either.
	d.Cluster = driver.Start(s, driver.Config{Command: []string{d.Kvcluster}, Dir: dir, Flags: []string{"--snapshot-every", "0"}}, 0)
	s.Cleanup(func() { rig.StopAll(d.router.processes) })
	if policy != SMG {
		d.index.processes = []*rig.Process{d.StartNode(0).Process}
		bench.Check(fleet.Register(s, d.Servers(), "engine"))
	}
	d.startRouter()
	d.Sleep(settleTime)
	d.router.skipCPU()
	d.index.skipCPU()
	return d
}

func (d *deployment) startRouter() {
	free := bench.Must(rig.FreeAddresses(3))
	listen, metrics, health := free[0], free[1], free[2]
	command, ready := d.command(listen, metrics, health)
	l := rig.Launcher{Command: slices.Concat(command, d.Programs.Flags[d.policy]), Dir: d.Dir}
	router := bench.Must(l.Run(string(d.policy) + "-router"))
	d.router.processes = append(d.router.processes, router)
	bench.Check(router.AwaitHTTP(d, ready))
	d.url = "http://" + listen
	if d.policy == Envoy {
		pickers := []envoy.Picker{{Address: listen, Health: health}}
		gateway := bench.Must(envoy.Start(d, envoy.Options{Binary: d.Envoy, Config: d.EnvoyConfig, Dir: d.Dir, Pickers: pickers}))
		d.router.processes = append(d.router.processes, gateway.Process)
		d.url = gateway.URL
	}
}

func port(address string) string { return address[strings.LastIndex(address, ":")+1:] }

// command returns the router's command line, and the URL that responds with 200 once it can route.
// smg's manual advises a low threshold for bursts. Its event-driven mode needs gRPC engines.
func (d *deployment) command(listen, metrics, health string) (command []string, ready string) {
	switch d.policy {
	case SMG:
		command = []string{
			filepath.Join(d.Rivals, "smg"), "launch", "--policy", "cache_aware", "--disable-tokenizer-autoload", "--log-level", "warn",
			"--load-monitor-interval", "1", "--balance-abs-threshold", "4",
			"--host", "127.0.0.1", "--port", port(listen), "--prometheus-host", "127.0.0.1", "--prometheus-port", port(metrics), "--worker-urls",
		}
		return append(command, d.fleet.URLs...), "http://" + listen + "/readiness"
	case Envoy:
		command = []string{d.Kvcluster, "picker", "--health-listen", health}
	default:
		command = []string{d.Kvcluster, "proxy"}
	}
	return append(command, "--server", d.Servers(), "--listen", listen, "--metrics-listen", metrics, "--load-peers", metrics), "http://" + metrics + "/ready"
}

func (g *processGroup) cpu() time.Duration {
	sum := -g.startup
	for _, p := range g.processes {
		sum += bench.Must(p.CPU())
	}
	return sum
}

// skipCPU counts the CPU time so far as start-up.
func (g *processGroup) skipCPU() { g.startup += g.cpu() }

// finish returns the CPU time of the router and of its index, without start-up.
func (d *deployment) finish() (routers, index time.Duration) {
	routers, index = d.router.cpu(), d.index.cpu()
	d.finished = true
	return routers, index
}
