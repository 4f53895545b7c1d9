package fleetbench

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/router/api"
)

// reading is the nodes' CPU time at one moment.
type reading struct {
	at  time.Time
	cpu time.Duration
}

func (r *fleetRun) read() reading { return reading{at: time.Now(), cpu: r.CPUTime()} }

func (r reading) since(earlier reading) driver.Usage {
	return driver.Usage{Wall: r.at.Sub(earlier.at).Seconds(), CPU: (r.cpu - earlier.cpu).Seconds()}
}

// course is what happened from the start of a change until the cluster came to rest.
type course struct {
	// readings has one for the start and each poll. Those from rest on saw no activity.
	readings []reading
	rest     int
	// reassigned is the first poll since which only healthy nodes have streams.
	reassigned time.Time
}

// change runs act, waits until the cluster is at rest, checks it, and records the phase's figures.
func (r *fleetRun) change(act func()) *course {
	stopProfiles := r.startProfiles()
	c := r.follow(act)
	stopProfiles()
	moved := r.countMoves()
	began, rest, end := c.readings[0], c.readings[c.rest], c.readings[len(c.readings)-1]
	used, steady := rest.since(began), end.since(rest).Cores()
	// The lower figure has less of the work that follows a change.
	cpu := used.CPU - used.Wall*min(r.steadyCores, steady)
	r.steadyCores = steady
	r.setOwn("rest_s", used.Wall)
	r.setOwn("net_cpu_s", cpu)
	r.setOwn("steady_cores", steady)
	r.setOwn("moved_streams", float64(moved))
	if moved > 0 {
		r.setOwn(cpuPerStream, 1000*cpu/float64(moved))
	}
	r.setMarks(r.queries.Between(began.at, rest.at))
	r.verify()
	return c
}

// settle is change for the clean-up of a phase, which gives no figures.
func (r *fleetRun) settle(act func()) {
	r.follow(act)
	r.countMoves()
	r.verify()
}

// follow watches the cluster while act runs, and then until it is at rest.
func (r *fleetRun) follow(act func()) *course {
	c, w := &course{readings: []reading{r.read()}}, &watch{fleetRun: r, lastPoll: time.Now()}
	var acted atomic.Bool
	r.Go(func() {
		act()
		acted.Store(true)
	})
	poll := func() error {
		activity, now := w.poll(), r.read()
		c.readings = append(c.readings, now)
		if w.stranded() || c.reassigned.IsZero() {
			c.reassigned = now.at
		}
		r.Stage("%s: %v", r.phase, cmp.Or[any](activity, "quiet"))
		return activity
	}
	interval := min(pollInterval, r.cfg.Window)
	for r.Sleep(interval); !acted.Load(); r.Sleep(interval) { // act bounds its own waits
		r.CheckRunning()
		_ = poll() // for the readings and the blames
	}
	polls := r.AwaitRestBy(driver.Rest{Interval: interval, Limit: r.cfg.Timeout, Activity: poll, Quiet: w.window, Confirm: r.checkStatus})
	c.rest = len(c.readings) - polls
	return c
}

// checkStatus describes what /status shows to be in progress. The route costs too much for polling.
func (r *fleetRun) checkStatus() error {
	healthy := r.Nodes()
	for _, n := range healthy {
		s, err := driver.Get[api.Status](r, n, "status")
		if err != nil {
			return err
		}
		if !s.Ready || s.Cluster == nil {
			return fmt.Errorf("%s is not ready: %s", n.Name, s.WaitingFor)
		}
		if !r.loading {
			r.blames.checkProblems(s.Problems, healthy)
		}
		if s.Cluster.Changes > 0 || s.Cluster.Unreadable > 0 {
			return fmt.Errorf("%s has %d shard map changes and %d ranks out of sync", n.Name, s.Cluster.Changes, s.Cluster.Unreadable)
		}
		for state, ranks := range s.Listeners {
			if state != "active" && ranks > 0 {
				return fmt.Errorf("%s sees the streams %v", n.Name, s.Listeners)
			}
		}
	}
	return nil
}

// countMoves returns the streams that have another ingest node than at the last call.
func (r *fleetRun) countMoves() (moved int) {
	workers := bench.Must(r.Pick(0).HTTP.Workers(r))
	before := r.ingestNodes
	r.ingestNodes = make(map[api.ID]string, len(workers))
	for _, w := range workers {
		node := w.Listeners["0"].Reader
		r.ingestNodes[w.Instance] = node
		if was, ok := before[w.Instance]; ok && was != node {
			moved++
		}
	}
	return moved
}
