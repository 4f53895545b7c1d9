package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/mockdynamo"
	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/dynamo"
)

const (
	// arrivalPause is so long that no two arrivals share a survey or a Raft entry.
	arrivalPause = 250 * time.Millisecond
	// queryPause paces the queries of all windows, because the first query after a change rebuilds the rank tables.
	queryPause = 50 * time.Millisecond
)

// The figures of a run with Config.Arrivals. CPU is the sum over the nodes and the query server.
const (
	arrivalCPU       = "arrival_cpu_ms"
	serverArrivalCPU = "query_server_arrival_cpu_ms"
	serverIdleCPU    = "query_server_idle_cpu_ms_per_s"
)

// arrivals adds workers to Dynamo's file discovery one at a time. The fleet has its nominal size halfway through.
// Each window with arrivals lies between two without, whose CPU is subtracted.
func (r *fleetRun) arrivals(ctx context.Context) error {
	dir := r.cluster.launcher.Dir
	first, root := max(1, r.workers-r.cfg.Arrivals/2), filepath.Join(dir, "discovery")
	fleet, err := pacedfleet.Open(ctx, pacedfleet.Config{Workers: first + r.cfg.Arrivals, Dynamo: true})
	if err != nil {
		return err
	}
	defer fleet.Close()
	for i := range fleet.Workers {
		fleet.Announce(i)
	}
	prompt := fleet.Hashes(fleet.Mark(0, 1))
	if err := fleet.ListSome(root, 0, first); err != nil {
		return err
	}
	server, target, err := r.startQueryServer(dir, root)
	if err != nil {
		return err
	}
	defer server.Stop()
	processes := append(r.cluster.nodes(), server)
	if err := r.awaitActive(ctx, server, first); err != nil {
		return err
	}
	if err := transport.Sleep(ctx, r.cfg.Quiet); err != nil {
		return err
	}
	var caller dynamo.Caller
	defer caller.Close()
	next := first
	window := func(arrivals int) error {
		began, end := time.Now(), min(next+arrivals, fleet.Workers)
		for at := time.Duration(0); at < r.cfg.Idle; at += queryPause {
			if at%arrivalPause == 0 && next < end {
				if err := fleet.ListSome(root, next, next+1); err != nil {
					return err
				}
				next++
			}
			asking, cancel := context.WithTimeout(ctx, fleetTimeout)
			_, err := mockdynamo.Ask(asking, &caller, target, pacedfleet.Model, prompt)
			cancel()
			if err := errors.Join(err, transport.Sleep(ctx, at+queryPause-time.Since(began))); err != nil {
				return err
			}
		}
		return nil
	}
	perWindow := max(1, int(r.cfg.Idle*3/4/arrivalPause)) // the rest is for the work that follows later
	without, with := func() error { return window(0) }, func() error { return window(perWindow) }
	var idle, steady, busy usage
	err = errors.Join(idle.add(processes, func() error { return transport.Sleep(ctx, r.cfg.Idle) }), steady.add(processes, without))
	for err == nil && next < fleet.Workers {
		err = errors.Join(busy.add(processes, with), steady.add(processes, without))
	}
	if err != nil {
		return err
	}
	r.set(arrivalCPU, (busy.all-steady.all*busy.seconds/steady.seconds)/float64(r.cfg.Arrivals))
	r.set(serverArrivalCPU, (busy.server-steady.server*busy.seconds/steady.seconds)/float64(r.cfg.Arrivals))
	r.set(fleetIdleCPU, idle.all/idle.seconds)
	r.set(serverIdleCPU, idle.server/idle.seconds)
	return r.awaitActive(ctx, server, fleet.Workers)
}

// usage sums wall time, and CPU in milliseconds.
type usage struct{ seconds, all, server float64 }

func (u *usage) add(processes []*harness.Node, fn func() error) error {
	used, err := harness.UsageOf(processes, fn)
	if err != nil {
		return err
	}
	*u = usage{u.seconds + used.Wall.Seconds(), u.all + 1000*used.CPU.Seconds(), u.server + 1000*used.Each[fleetNodes].Seconds()}
	return nil
}

// startQueryServer starts kvcluster dynamo, and returns the target for queries.
func (r *fleetRun) startQueryServer(dir, root string) (_ *harness.Node, target string, _ error) {
	at, err := rig.FreeAddresses(1)
	if err != nil {
		return nil, "", err
	}
	host, port, _ := strings.Cut(at[0], ":")
	l := rig.Launcher{Command: []string{r.program}, Dir: dir, Env: []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + root, "DYN_TCP_RPC_HOST=" + host, "DYN_TCP_RPC_PORT=" + port}}
	p, err := l.Run("query-server", "dynamo", "--server", r.cluster.servers(), "--drain", "0s")
	return &harness.Node{Process: p}, at[0] + "/kvcluster/dynamo/backend", err
}

func (r *fleetRun) awaitActive(ctx context.Context, server *harness.Node, want int) error {
	return bench.Await(ctx, fleetTimeout, func() error {
		if err := errors.Join(server.Alive(), transport.Sleep(ctx, time.Duration(want)*time.Millisecond)); err != nil {
			return bench.Final(err)
		}
		workers, err := r.cluster.nodes()[0].HTTP.Workers(ctx)
		active := len(slices.DeleteFunc(workers, func(w api.Worker) bool { return w.Status != "active" }))
		if err == nil && active != want {
			err = fmt.Errorf("%w: %d of %d workers are active", bench.ErrCluster, active, want)
		}
		return err
	})
}
