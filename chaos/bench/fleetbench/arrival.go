package fleetbench

import (
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/api"
)

const (
	// arrivalPause is so long that no two arrivals share a survey or a Raft entry.
	arrivalPause = 250 * time.Millisecond
	// queryPause paces the queries of all windows, because the first query after a change rebuilds the rank tables.
	queryPause = 50 * time.Millisecond
)

// arrivals adds workers to Dynamo's file discovery one at a time. The fleet has its nominal size halfway through.
// Each window with arrivals lies between two without, whose CPU is subtracted. CPU is the sum over the nodes and the
// query server.
func (r *fleetRun) arrivals() {
	next, root := max(1, r.workers-r.cfg.Arrivals/2), filepath.Join(r.Dir, "discovery")
	fleet := r.OpenFleet(pacedfleet.Config{Workers: next + r.cfg.Arrivals, Dynamo: true})
	for i := range fleet.Workers {
		fleet.Announce(i)
	}
	prompt := fleet.Mark(0, 1)
	bench.Check(fleet.ListSome(root, 0, next))
	server := r.StartQueryServer(root, "--drain", "0s")
	r.awaitActive(next)
	r.Sleep(r.cfg.Quiet)
	window := func(arrivals int) driver.Usage {
		began, end := time.Now(), min(next+arrivals, fleet.Workers)
		return r.Measure(func() {
			for at := time.Duration(0); at < r.cfg.Idle; at += queryPause {
				if at%arrivalPause == 0 && next < end {
					bench.Check(fleet.ListSome(root, next, next+1))
					next++
				}
				bench.Must(server.Scores(r, prompt))
				r.Sleep(at + queryPause - time.Since(began))
			}
		})
	}
	idle, steady := r.Idle(r.cfg.Idle), window(0)
	var busy driver.Usage
	for next < fleet.Workers {
		busy.Add(window(max(1, int(r.cfg.Idle*3/4/arrivalPause)))) // the rest is for the work that follows later
		steady.Add(window(0))
	}
	perArrival := func(with, without float64) float64 {
		return 1000 * (with - without*busy.Wall/steady.Wall) / float64(r.cfg.Arrivals)
	}
	r.set(arrivalCPU, perArrival(busy.CPU, steady.CPU))
	r.set("query_server_arrival_cpu_ms", perArrival(busy.Each[fleetNodes], steady.Each[fleetNodes]))
	r.set(fleetIdleCPU, 1000*idle.Cores())
	r.set("query_server_idle_cpu_ms_per_s", 1000*idle.Each[fleetNodes]/idle.Wall)
	r.awaitActive(fleet.Workers)
}

func (r *fleetRun) awaitActive(want int) {
	r.AwaitFor(fleetTimeout, "the workers", func() error {
		r.Sleep(time.Duration(want) * time.Millisecond)
		workers, err := r.Pick(0).HTTP.Workers(r)
		active := len(slices.DeleteFunc(workers, func(w api.Worker) bool { return w.Status != "active" }))
		if err == nil && active != want {
			err = fmt.Errorf("%d of %d are active", active, want)
		}
		return err
	})
}
