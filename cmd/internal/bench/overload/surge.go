package main

import (
	"errors"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
	"github.com/kvcluster/kvcluster/router/api"
)

// The limits of a surge.
const (
	surgeSeconds, quickSurgeSeconds = 60, 20
	// The shares of the capacity that the routers' client and other clients must get as complete responses.
	minGoodput, minPlainGoodput = 0.7, 0.4
	maxCalmDown                 = 5 * time.Second
	// A real router shares a core with its clients and the engines. It gets at most maxRouterDemand requests
	// per second, and only as many as leave that core some headroom.
	maxRouterDemand = 450
	maxLoadCores    = 0.8
)

// surge sends a multiple of the capacity, and then half of it. During the preludes, it checks for elections alone.
func surge(minShare float64, preludes ...func(*peak) error) func(*peak) error {
	return func(p *peak) error {
		if err := p.findCapacity(); err != nil {
			return err
		}
		termBefore, err := p.Term()
		if err != nil {
			return err
		}
		for _, play := range preludes {
			if err := play(p); err != nil {
				return err
			}
		}
		stopProfile := p.profileFirst()
		stopWatching := p.WatchStatus()
		phase, err := p.exceed(p.Surge * p.Capacity)
		p.demand(p.Capacity/2, staleBound)
		if err != nil {
			return err
		}
		calm, err := p.awaitGood("end of the surge", normal)
		p.result.checkSurge(phase, p.Capacity, minShare, calm)
		p.result.Surge = &surgeResult{Capacity: p.Capacity, Seconds: phase.Seconds(), Demand: phase.Demand()}
		p.result.checkStatuses(stopWatching())
		term, termErr := p.Term()
		p.result.add("elections", term == termBefore, "the Raft term went from %d to %d", termBefore, term)
		return errors.Join(err, termErr, stopProfile())
	}
}

// stallFollower makes the queries of a surge time out, so that plain clients reconnect. It then allows for maxCalmDown,
// in which the follower may pause streams to catch up.
func stallFollower(p *peak) error {
	const stall = 2 * limited.RouterTimeout // too short for an election
	p.demand(p.Surge*p.Capacity, staleBound)
	if err := p.Run(1); err != nil {
		return err
	}
	follower := (p.Leader() + 1) % p.Hosts
	p.Note("stall of %s in a surge", nodeName(follower))
	if err := p.Freeze(follower, stall); err != nil {
		return err
	}
	return p.Run(int(maxCalmDown / time.Second))
}

// exceed plays a surge, and checks that the load has kept its pace.
func (p *peak) exceed(rate float64) (limited.Timeline, error) {
	seconds := surgeSeconds
	if p.Quick {
		seconds = quickSurgeSeconds
	}
	p.Note("surge of %.0f queries/s", rate)
	p.demand(rate, staleBound)
	phase, err := p.runFor(seconds)
	if err == nil {
		sent := float64(phase.Demand().Total()) / phase.Seconds()
		p.result.add("load", sent >= minPace*rate, "%.0f of %.0f queries/s were made", sent, rate)
	}
	return phase, err
}

func (r *result) checkSurge(phase limited.Timeline, capacity, minShare float64, calm outage) {
	d := phase.Demand()
	share := float64(d.Complete) / phase.Seconds() / capacity
	r.add("goodput", share >= minShare, "complete responses at %.0f %% of the capacity; %.1f %% of the queries were marked, and %.1f %% late",
		100*share, 100*d.Share(d.Marked), 100*d.Share(d.Late))
	r.add("recovery", calm.ended && calm.duration <= maxCalmDown, "incomplete until %.1f s after the surge", calm.duration.Seconds())
}

// checkStatuses requires that status names the queries as the cause, and that no stream is paused.
func (r *result) checkStatuses(statuses []api.Status) {
	var paused, named, blamedNetwork int
	for _, s := range statuses {
		if slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Severity == api.Critical }) {
			r.critical++
		}
		for _, b := range s.Backlogs {
			paused = max(paused, b.Paused)
			if b.Cause == "network" {
				blamedNetwork++
			}
		}
		if slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == "queries_refused" }) {
			named++
		}
	}
	r.add("paused", paused == 0, "%d streams", paused)
	r.add("status", named > 0 && blamedNetwork == 0, "%d of %d named the queries, and %d backlogs blamed the network", named, len(statuses), blamedNetwork)
}

// killInSurge requires that a failover ends while the surge lasts. The victim is the leader if the seed is odd.
func killInSurge(p *peak) error {
	if err := p.findCapacity(); err != nil {
		return err
	}
	rate := p.Surge * p.Capacity
	p.Note("surge of %.0f queries/s", rate)
	p.demand(rate, staleBound)
	if err := p.Run(steadySeconds); err != nil {
		return err
	}
	// No response is complete while a failover lasts.
	served := func(d limited.Demand) bool { return float64(d.Complete) >= minPlainGoodput*p.Capacity }
	_, o, err := p.kill(p.Seed%2 == 1, rate, served)
	p.result.add("recovery", o.ended, "the failover lasted for %.0f s of the surge", o.duration.Seconds())
	p.demand(idleDemand, staleBoundAfterKill)
	return err
}

// slowNodes limits the nodes to the CPU that a third of a router's load takes, and then sends all of it.
func slowNodes(p *peak) error {
	const firstRate = maxRouterDemand / 3
	first, err := p.steadyAt(firstRate, staleBound, steadySeconds-1)
	if err != nil {
		return err
	}
	loadCores := first.Mean(func(s limited.Sample) float64 { return s.FleetCores })
	rate := min(maxRouterDemand, firstRate*maxLoadCores/loadCores)
	before, err := p.steadyAt(rate/3, staleBound, steadySeconds-1)
	if err != nil {
		return err
	}
	p.LimitCPU(before.Mean(nodeCores) / float64(p.Hosts))
	phase, err := p.exceed(rate)
	if err == nil {
		p.result.checkRequests(phase.Demand())
	}
	p.demand(idleDemand, staleBound)
	return err
}

func (r *result) checkRequests(d limited.Demand) {
	r.add("requests", d.Failed == 0 && 2*d.Late < d.Total(), "%d of %d failed, and %.1f %% took %v or more", d.Failed, d.Total(), 100*d.Share(d.Late), limited.RouterTimeout)
	r.add("load", !normal(d), "%.0f %% had no scores, and %.0f %% marked ones", 100*d.Share(d.Unscored), 100*d.Share(d.Marked))
}

func slowNodesBehindProxy() row {
	r := peakRow((*limited.Cluster).ProxyClient, slowNodes)
	r.proxy = true
	return r
}

// slowNodesBehindQueryServer has idle workers of Dynamo. A few other workers send the events, and are probed.
func slowNodesBehindQueryServer() row {
	r := peakRow(func(c *limited.Cluster) (limited.Client, error) { return c.FrontendClient(peakWorkers) }, slowNodes)
	r.peakWorkers = peakWorkers / 10
	return r
}
