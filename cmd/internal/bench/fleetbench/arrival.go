package fleetbench

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/rig"
	"github.com/kvcluster/kvcluster/cmd/internal/bench"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/harness"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

// arrivalPause is so long that no two arrivals share a survey or a Raft entry.
const arrivalPause = 250 * time.Millisecond

// The figures of a run with Config.Arrivals. CPU is the sum over the nodes and the query server.
const (
	arrivalCPU       = "arrival_cpu_ms"
	serverArrivalCPU = "query_server_arrival_cpu_ms"
	serverIdleCPU    = "query_server_idle_cpu_ms_per_s"
)

var arrivalFigures = []string{arrivalCPU, serverArrivalCPU, fleetIdleCPU, serverIdleCPU}

// arrivals adds workers to Dynamo's file discovery one at a time. The fleet has its nominal size halfway through.
// Windows with arrivals alternate with idle ones of the same length, so that both have the same periodic work.
func (r *fleetRun) arrivals(ctx context.Context, dir string) error {
	first, root := max(1, r.workers-r.cfg.Arrivals/2), filepath.Join(dir, "discovery")
	fleet, err := pacedfleet.Open(ctx, pacedfleet.Config{Workers: first + r.cfg.Arrivals, Dynamo: true, Dumps: true})
	if err != nil {
		return err
	}
	defer fleet.Close()
	for i := range fleet.Workers {
		fleet.Announce(i)
	}
	if err := fleet.ListSome(root, 0, first); err != nil {
		return err
	}
	if err := r.startQueryServer(dir, root); err != nil {
		return err
	}
	if err := r.awaitActive(ctx, first); err != nil {
		return err
	}
	if err := bench.Sleep(ctx, r.cfg.Quiet); err != nil {
		return err
	}
	var idle, busy usage
	for next := first; next < fleet.Workers; {
		if err := idle.add(r.nodes, func() error { return bench.Sleep(ctx, r.cfg.Idle) }); err != nil {
			return err
		}
		err := busy.add(r.nodes, func() error {
			began := time.Now()
			for ; next < fleet.Workers && time.Since(began) < r.cfg.Idle*3/4; next++ {
				if err := errors.Join(fleet.ListSome(root, next, next+1), bench.Sleep(ctx, arrivalPause)); err != nil {
					return err
				}
			}
			return bench.Sleep(ctx, r.cfg.Idle-time.Since(began)) // for the work that follows later
		})
		if err != nil {
			return err
		}
	}
	r.figures[fleetIdleCPU], r.figures[serverIdleCPU] = idle.all/idle.seconds, idle.server/idle.seconds
	r.figures[arrivalCPU] = (busy.all - busy.seconds*r.figures[fleetIdleCPU]) / float64(r.cfg.Arrivals)
	r.figures[serverArrivalCPU] = (busy.server - busy.seconds*r.figures[serverIdleCPU]) / float64(r.cfg.Arrivals)
	return r.awaitActive(ctx, fleet.Workers)
}

// usage sums wall time, and CPU in milliseconds.
type usage struct{ seconds, all, server float64 }

func (u *usage) add(processes []*harness.Node, fn func() error) error {
	began := time.Now()
	before, err := harness.CPUOf(processes)
	if err := errors.Join(err, fn()); err != nil {
		return err
	}
	after, err := harness.CPUOf(processes)
	if err != nil {
		return err
	}
	each, sum := harness.CPUSince(after, before)
	*u = usage{u.seconds + time.Since(began).Seconds(), u.all + 1000*sum.Seconds(), u.server + 1000*each[fleetNodes].Seconds()}
	return nil
}

// startQueryServer appends kvcluster dynamo to r.nodes.
func (r *fleetRun) startQueryServer(dir, root string) error {
	var urls []string
	for _, n := range r.nodes {
		urls = append(urls, n.URL)
	}
	l := rig.Launcher{Command: []string{r.program}, Dir: dir, Env: []string{"DYN_DISCOVERY_BACKEND=file", "DYN_FILE_KV=" + root, "DYN_TCP_RPC_HOST=127.0.0.1"}}
	p, err := l.Run("query-server", "dynamo", "--server", strings.Join(urls, ","), "--drain", "0s")
	if err == nil {
		r.nodes = append(r.nodes, &harness.Node{Process: p})
	}
	return err
}

func (r *fleetRun) awaitActive(ctx context.Context, want int) error {
	return bench.Await(ctx, fleetTimeout, func() error {
		if err := errors.Join(r.nodes[fleetNodes].Alive(), bench.Sleep(ctx, time.Duration(want)*time.Millisecond)); err != nil {
			return bench.Final(err)
		}
		workers, err := r.nodes[0].HTTP.Workers(ctx)
		active := len(slices.DeleteFunc(workers, func(w api.Worker) bool { return w.Status != "active" }))
		if err == nil && active != want {
			err = fmt.Errorf("%w: %d of %d workers are active", bench.ErrCluster, active, want)
		}
		return err
	})
}
