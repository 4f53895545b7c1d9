package main

import (
	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
)

const (
	// In the row spread, the requests rise in steps until they cost the nodes more than the events do.
	spreadRequests  = 2 // per second and step, for each Mbit/s of the trial's load
	maxSpreadSteps  = 4
	spreadEventPart = 0.05 // of the trial's load
	maxBusiest      = 1.25 // times the nodes' mean CPU
	// Longer prompts add little work for the nodes, but the clients and the proxy would fill two cores during the join.
	spreadTokens = 2048

	largeCacheTokens = 1 << 20 // of one worker
	fillFactor       = 4       // times the trial's load
	maxFillSeconds   = 1200
)

// spread lets a fourth node join while a proxy that was given one address sends most of the load.
func spread(t *trial) {
	t.load(0.5, staleBound) // enough blocks for stripes
	t.recover("cold start", true)
	load := driver.Load{Mbit: spreadEventPart * t.Mbit, Probes: probesPerNode, Bound: staleBound, MaxRequestTokens: spreadTokens}
	t.SetLoad(load)
	t.Note("events alone")
	without := t.Run(1 + warmSeconds)[1:].NodeCores() // the first second still has the earlier load

	var with driver.Timeline
	for step := 1.0; step <= maxSpreadSteps && with.NodeCores() <= 2*without; step++ {
		load.Requests = step * spreadRequests * t.Mbit
		t.SetLoad(load)
		t.Note("%.0f requests/s", load.Requests)
		with = t.Run(quietSeconds)
	}
	from := len(t.Timeline) - len(with)
	t.result.Add("load", with.NodeCores() > 2*without, "three nodes need %.2f cores with %.0f requests/s, and %.2f without", with.NodeCores(), load.Requests, without)
	t.result.checkSpread(with, 3)

	t.joinFourth()
	t.result.checkSpread(t.Run(quietSeconds), 4)
	t.result.checkNoFailure(t.Timeline[from:])
}

// joinLarge lets a fourth node join three that hold caches of real size.
func joinLarge(t *trial) { t.withLargeCaches(t.joinFourth) }

// rollingRestart restarts three nodes with caches of real size, each once the previous one is ready.
func rollingRestart(t *trial) {
	t.withLargeCaches(func() {
		for node := range t.row.hosts {
			t.Note("%s restarts", driver.NodeName(node))
			t.Stop(node)
			t.BeginNode(node)
			t.RunToRest(t.TimeoutSeconds, func(driver.Timeline) bool { return true })
		}
		t.recover("all nodes have restarted", !t.Quick)
	})
}

// withLargeCaches plays a higher load until the workers' caches are nearly full. No query may fail during the change that follows.
func (t *trial) withLargeCaches(change func()) {
	t.WithFleet(func(f *pacedfleet.Fleet) { f.Capacity = largeCacheTokens / f.PageSize })
	t.load(fillFactor, staleBound)
	_, full := t.Until(maxFillSeconds, func(driver.Timeline) (full bool) {
		t.WithFleet(func(f *pacedfleet.Fleet) { full = f.Held() >= f.Workers*largeCacheTokens/f.PageSize*99/100 })
		return full
	})
	bench.Require(full, bench.ErrCluster, "the caches are not full after %d s; raise -mbit", maxFillSeconds)
	t.load(1, staleBound)
	t.recover("full caches", true)
	from := len(t.Timeline)
	defer func() { t.result.checkNoFailure(t.Timeline[from:]) }() // also without a recovery
	change()
}

func (t *trial) joinFourth() {
	t.BeginNode(3)
	t.recover("a fourth node joins", true)
}

func (r *result) checkSpread(phase driver.Timeline, nodes int) {
	_, busiest := phase.Busiest(driver.NodeSample.CPU)
	mean := phase.NodeCores() / float64(nodes)
	r.Add("spread", busiest <= maxBusiest*mean, "the busiest of %d nodes has %.2f times the mean of %.3f cores", nodes, busiest/mean, mean)
}

func (r *result) checkNoFailure(phase driver.Timeline) {
	s := phase.Scores()
	r.Add("queries", s.Failed == 0 && s.Total() > 0, "%d of %d failed, and %d were marked", s.Failed, s.Total(), s.ExactMarked+s.WrongMarked)
}
