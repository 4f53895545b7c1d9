package main

import (
	"slices"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
)

const (
	overloadFactor  = 1.3
	overloadSeconds = 20
	warmSeconds     = 5
	// fullCard is the card, per Mbit/s of events, that events and their TCP headers exceed by overloadFactor.
	fullCard = 1514.0 / 1448 / overloadFactor
	// sharedCard is the card that each of four nodes uses to 60 %, with the traffic between them.
	sharedCard = 0.52
	// roomyCard is used to 40 %, and tightCard is exceeded by overloadFactor.
	roomyCard, tightCard = sharedCard * 0.6 / 0.4, sharedCard * 0.6 / overloadFactor
)

// row is a situation to check.
type row struct {
	play            func(*trial)
	first, hosts    int     // nodes at the start, and at the end
	card            float64 // per Mbit/s of events; 0 = unlimited
	replay          bool
	proxy           bool
	mayClear        bool
	alone           bool    // it needs most of two cores, or its limits follow from the machine's speed
	cores           float64 // if not 0, the CPU of each node in a row at peak load; it scales the load too
	peakWorkers     int     // if not 0, the row has the workload of peak.go, and this is the size of its fleet
	threads         int     // if not 0, the nodes have so many, and the row is compared with referenceRow
	slow, hangsDisk bool    // one node is impaired
}

var rows = map[string]row{
	"join-nic":          {play: rescueNIC, first: 1, hosts: 4, card: fullCard, replay: true},
	"join-nic-noreplay": {play: rescueNIC, first: 1, hosts: 4, card: fullCard},
	"join-cpu":          {play: rescueCPU, first: 1, hosts: 4, replay: true, alone: true},
	"join-cpu-noreplay": {play: rescueCPU, first: 1, hosts: 4, alone: true},
	"join-large":        {play: joinLarge, first: 3, hosts: 4, replay: true, alone: true},
	"rolling":           {play: rollingRestart, first: 3, hosts: 3, replay: true, alone: true},
	"spread":            {play: spread, first: 3, hosts: 4, replay: true, proxy: true, alone: true},
	"restart":           {play: restart, first: 4, hosts: 4, card: sharedCard, replay: true, mayClear: true},
	"stay":              {play: stay, first: 1, hosts: 1, card: fullCard, replay: true, mayClear: true},
	"balance":           {play: rebalance, first: 4, hosts: 4},
	"slow-nic":          slowRow(slowNode(slowCard, false)),
	"slow-nic-leader":   slowRow(slowNode(slowCard, true)),
	"slow-nic-noreplay": {play: slowNode(slowCard, false), first: 4, hosts: 4, card: roomyCard, slow: true},
	"slow-cpu":          slowRow(slowNode(slowCPU, false)),
	"slow-cpu-leader":   slowRow(slowNode(slowCPU, true)),
	"slow-stops":        slowRow(slowNodeAt(lightLoad, stopAndGo, false)),
	"slow-stops-leader": slowRow(slowNodeAt(lightLoad, stopAndGo, true)),
	"slow-next":         slowRow(slowInTurn(10, []int{1}, []int{2})),
	"slow-flap":         slowRow(slowInTurn(75, []int{1}, []int{1})), // the second fault meets its return
	"slow-two":          {play: slowInTurn(0, []int{1, 2}), first: 5, hosts: 5, card: roomyCard, replay: true, slow: true},
	"slow-leave":        slowRow(slowLeave),
	"disk-leader":       {play: slowNode(hungDisk, true), first: 4, hosts: 4, card: roomyCard, replay: true, slow: true, hangsDisk: true},
	"clocks":            {play: faultyClocks, first: 4, hosts: 4},
	"all-full":          {play: allFull, first: 4, hosts: 4, card: tightCard, replay: true, mayClear: true},

	"peak-kill":        peakRow(routersClient, killUnderLoad(false)),
	"peak-kill-leader": peakRow(routersClient, killUnderLoad(true)),
	"marked-cost":      peakRow(routersClient, markedCost),
	"surge":            peakRow(routersClient, surge(minGoodput)),
	"surge-threads-4":  threadsRow(4, 0.7, 0.02),
	"surge-threads-64": threadsRow(64, 0.4, 1),
	"surge-patient":    peakRow(routersClient, besidePatientClients),
	"surge-probes":     peakRow(jsonClient, probeInSurge),
	"surge-retries":    peakRow(retryingClient, surge(0)), // its connections alone need more than the nodes' core
	"surge-json":       peakRow(jsonClient, surge(minPlainGoodput)),
	"surge-stall":      peakRow(jsonClient, surge(minPlainGoodput, stallFollower)),
	"surge-small":      smallNodeRow(keepAlive),
	"surge-reconnects": smallNodeRow(reconnect),
	"surge-kill":       peakRow(routersClient, killInSurge),
	"surge-proxy":      slowNodesBehindProxy(),
	"surge-dynamo":     slowNodesBehindQueryServer(),
}

func slowRow(play func(*trial)) row {
	return row{play: play, first: 4, hosts: 4, card: roomyCard, replay: true, slow: true}
}

// restart starts the fleet with a prompt of every worker at once, kills a node and starts it again.
// The node is the leader if the seed is even.
func restart(t *trial) {
	t.prefill()
	t.load(1, staleBound)
	t.recover("cold start", !t.Quick)

	victim := (t.Leader() + 2*int(t.Shape.Seed%2)) % t.row.hosts
	t.load(1, staleBoundAfterKill)
	t.Kill(victim)
	t.recover("kill of "+driver.NodeName(victim), false)
	t.load(1, staleBound)
	t.BeginNode(victim)
	t.recover("its return", !t.Quick)
	_, mbit := t.Timeline.Tail(steadySeconds).Busiest(driver.NodeSample.Card)
	t.result.Add("load", true, "at the end, the busiest card carries %.0f %% of %.0f Mbit/s", 100*mbit/t.Limits.CardMbit, t.Limits.CardMbit)
}

// stay leaves one node overloaded.
func stay(t *trial) {
	const onset = 10 // seconds in which a backlog builds up
	t.exceedCard(onset)
	t.TakeCurrent()
	t.Run(t.Hold - onset)
	share := t.TakeCurrent()
	t.result.Add("current", share >= minCurrent, "%.0f %% of the workers stayed current", 100*share)
}

// rebalance makes workers of one ingest node busy, which a balance by count does not notice.
// A tenth of the workers, on as few nodes as possible, send half of the events.
func rebalance(t *trial) {
	streams, workers := bench.Must(t.Streams()), driver.Range(0, t.Shape.Workers)
	slices.SortStableFunc(workers, func(a, b int) int { return streams.Nodes[a] - streams.Nodes[b] })
	busy := len(workers) / 10
	for _, i := range workers[:busy] {
		t.weights[i] = (len(workers) - 1) / busy // the other workers over busy, rounded up
	}
	t.WithFleet(func(f *pacedfleet.Fleet) { f.SetWeights(t.weights) })
	t.load(0.5, staleBound)
	t.recover("skewed load", true)
}
