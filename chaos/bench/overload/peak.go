package main

import (
	"cmp"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
)

// The workload of the rows at peak load.
const (
	peakWorkers      = 2000
	peakPromptTokens = 256
	peakPromptRate   = 600 // per second, in the whole fleet
	peakProbeRate    = 10
	// idleDemand is the rate of queries that only observe the cluster, and lightDemand one that any machine serves.
	idleDemand  = 40
	lightDemand = 300
)

// peak is a trial in which queries for all workers fill the core that three nodes share.
type peak struct {
	*trial
	client driver.Client
	cores  float64 // that the nodes share
}

type newClient func(*driver.Traffic) driver.Client

func peakRow(connect newClient, play func(*peak)) row {
	return row{first: 3, hosts: 3, replay: true, alone: true, peakWorkers: peakWorkers, play: func(t *trial) {
		p := &peak{trial: t, client: connect(t.Traffic), cores: 1}
		if t.row.cores > 0 {
			p.cores = cmp.Or(t.Quota, t.row.cores)
		}
		p.prefill()
		p.settle()
		play(p)
	}}
}

func (p *peak) loadAt(rate float64, bound time.Duration) driver.Load {
	return driver.Load{Mbit: p.Shape.MbitOf(p.cores * peakPromptRate), Probes: peakProbeRate, Bound: bound, Demand: rate, Client: p.client}
}

func (p *peak) demand(rate float64, bound time.Duration) { p.SetLoad(p.loadAt(rate, bound)) }

// steadyAt returns the samples at a rate of queries, after the second in which the rate changes.
func (p *peak) steadyAt(rate float64, bound time.Duration, seconds int) driver.Timeline {
	p.demand(rate, bound)
	return p.Run(1 + seconds)[1:]
}

// settle waits, almost without queries, until responses are complete and nothing moves.
func (p *peak) settle() {
	const seconds = 3
	p.demand(idleDemand, staleBound)
	p.RunToRest(p.TimeoutSeconds, func(phase driver.Timeline) bool {
		recent := phase.Tail(seconds)
		underused := slices.ContainsFunc(recent.Last().Nodes, func(n driver.NodeSample) bool {
			return float64(n.Streams*p.row.hosts) < (1-maxImbalance)*float64(p.Shape.Workers)
		})
		return len(recent) == seconds && recent.Demand().Normal() && !recent.StreamsMoved() && !underused
	})
}

// findCapacity sets Capacity unless it is given, and then waits until the cluster is at rest.
func (p *peak) findCapacity() {
	if p.Capacity > 0 {
		return
	}
	p.Note("search for the capacity")
	used := func(phase driver.Timeline) float64 { return phase.NodeCores() / p.cores }
	p.Capacity = p.HighestDemand(p.loadAt(p.cores*lightDemand, staleBound), used)
	p.result.Add("capacity", p.Capacity > 0, "%.0f queries/s", p.Capacity)
	bench.Require(p.Capacity > 0, errNoRecovery, "no capacity")
	p.settle()
}

// killLimits are the limits of a kill at a part of the capacity.
type killLimits struct {
	part        float64
	maxSlowdown float64 // over a kill without queries
	minScored   float64
}

// A node's queries give way to its own failover. On the shared core they still take CPU from the other node's, so the
// failover lasts in inverse proportion to the spare capacity. At half, both together need more than that core.
var (
	killAtQuarter = killLimits{part: 0.25, maxSlowdown: 3, minScored: 0.9}
	killAtHalf    = killLimits{part: 0.5, maxSlowdown: 3 * 0.75 / 0.5}
)

// The limits of markedCost.
const (
	maxMarkedCost = 1.5  // CPU of a marked query over a complete one
	minMarked     = 0.99 // of the responses while that is measured
)

// outage is the time from an event until the responses are good again.
type outage struct {
	ended    bool
	duration time.Duration
	unscored int // queries meanwhile
}

// findOutage returns the outage in the samples since an event. It has ended if the last steadySeconds are good.
func findOutage(event time.Time, phase driver.Timeline, good func(driver.Demand) bool) outage {
	for i, s := range slices.Backward(phase) {
		if !good(s.Demand) {
			d := phase[:i+1].Demand()
			o := outage{ended: len(phase)-1-i >= steadySeconds, unscored: d.Unscored + d.Failed}
			o.duration = time.Duration(phase[:i+1].Seconds() * float64(time.Second))
			if last := s.Demand.LastIncomplete; !last.IsZero() {
				o.duration = last.Sub(event)
			}
			return o
		}
	}
	return outage{ended: len(phase) >= steadySeconds}
}

// awaitGood follows an event that has just happened, for at most maxRecoverySeconds.
func (p *peak) awaitGood(event string, good func(driver.Demand) bool) outage {
	began := time.Now()
	p.Note("%s", event)
	phase, _ := p.Until(maxRecoverySeconds, func(phase driver.Timeline) bool { return findOutage(began, phase, good).ended })
	return findOutage(began, phase, good)
}

// kill ends the leader or a follower at a rate of queries.
func (p *peak) kill(leader bool, rate float64, good func(driver.Demand) bool) (victim int, _ outage) {
	p.demand(rate, staleBoundAfterKill)
	p.Run(2)
	victim = p.Leader()
	if !leader {
		victim = (victim + 1) % p.row.hosts
	}
	p.Kill(victim)
	return victim, p.awaitGood("kill of "+driver.NodeName(victim), good)
}

// killUnderLoad compares kills at a quarter and at half of the capacity with one almost without queries.
func killUnderLoad(leader bool) func(*peak) {
	return func(p *peak) {
		victim, idle := p.kill(leader, idleDemand, driver.Demand.Normal)
		for _, limits := range []killLimits{killAtQuarter, killAtHalf} {
			p.BeginNode(victim)
			p.settle()
			p.findCapacity()
			rate := limits.part * p.Capacity
			var loaded outage
			victim, loaded = p.kill(leader, rate, driver.Demand.Normal)
			p.result.checkKill(idle, loaded, rate, limits)
		}
	}
}

func (r *result) checkKill(idle, loaded outage, rate float64, limits killLimits) {
	if !idle.ended || !loaded.ended {
		r.Add("recovery", false, "responses are incomplete %d s after a kill", maxRecoverySeconds)
		return
	}
	inTime := loaded.duration.Seconds() <= limits.maxSlowdown*idle.duration.Seconds()
	r.Add("recovery", inTime, "complete after %.1f s at %.0f queries/s, and after %.1f s without them",
		loaded.duration.Seconds(), rate, idle.duration.Seconds())
	scored := 1 - float64(loaded.unscored)/max(1, rate*loaded.duration.Seconds())
	r.Add("scored", scored >= limits.minScored, "%.1f %% of the queries meanwhile got scores", 100*scored)
}

// markedCost kills two nodes. No failover can then begin, so responses stay stale, and lack stripes and ranks.
func markedCost(p *peak) {
	clients := []newClient{routersClient, jsonClient}
	complete := bench.Map(clients, func(connect newClient) float64 {
		cost, _ := p.costOfQuery(connect)
		return cost
	})
	p.demand(0, staleBoundAfterKill)
	p.Note("kill of two nodes")
	p.Kill(1)
	p.Kill(2)
	for i, name := range []string{"compact", "JSON"} {
		cost, d := p.costOfQuery(clients[i])
		ok := cost <= maxMarkedCost*complete[i] && d.Share(d.Marked) >= minMarked
		p.result.Add("cost", ok, "%s: %.0f µs complete, and %.0f µs with %.0f %% marked", name, 1e6*complete[i], 1e6*cost, 100*d.Share(d.Marked))
	}
}

// costOfQuery returns the nodes' CPU seconds for one query, from alternating windows with and without queries.
func (p *peak) costOfQuery(connect newClient) (cost float64, _ driver.Demand) {
	const rounds, seconds, queriesPerSecond = 3, 3, 600
	p.client = connect(p.Traffic)
	var all driver.Timeline
	for range rounds {
		with := p.steadyAt(queriesPerSecond, staleBoundAfterKill, seconds)
		without := p.steadyAt(0, staleBoundAfterKill, seconds)
		cost += (with.NodeCores() - without.NodeCores()) / rounds / queriesPerSecond
		all = slices.Concat(all, with, without)
	}
	return cost, all.Demand()
}
