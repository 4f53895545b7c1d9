package main

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/workload"
	"github.com/kvcluster/kvcluster/chaos/rig"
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

	patientClients, patientTokens = 64, 256_000
	minScoredBesideOthers         = 0.9
	busyLoops                     = 4

	smallNodeCores = 0.1
)

// surge sends a multiple of the capacity, and then half of it. During the preludes, it checks for elections alone.
func surge(minShare float64, preludes ...func(*peak)) func(*peak) {
	return func(p *peak) {
		p.findCapacity()
		termBefore := driver.Scrape(p.Pick(0)).Required("raft_term")
		for _, play := range preludes {
			play(p)
		}
		stopWatching := p.WatchStatus()
		phase := p.exceed(p.Surge * p.Capacity)
		p.demand(p.Capacity/2, staleBound)
		p.result.checkSurge(phase, p.Capacity, minShare, p.awaitGood("end of the surge", driver.Demand.Normal))
		p.result.Surge = &surgeResult{Capacity: p.Capacity, Seconds: phase.Seconds(), Demand: phase.Demand()}
		p.result.checkStatuses(stopWatching())
		term := driver.Scrape(p.Pick(0)).Required("raft_term")
		p.result.Add("elections", term == termBefore, "the Raft term went from %.0f to %.0f", termBefore, term)
	}
}

// stallFollower makes the queries of a surge time out, so that plain clients reconnect. It then allows for maxCalmDown,
// in which the follower may pause streams to catch up.
func stallFollower(p *peak) {
	const stall = 2 * driver.RouterTimeout // too short for an election
	p.demand(p.Surge*p.Capacity, staleBound)
	p.Run(1)
	follower := (p.Leader() + 1) % p.row.hosts
	p.Note("stall of %s in a surge", driver.NodeName(follower))
	p.Freeze(follower, stall)
	p.Run(int(maxCalmDown / time.Second))
}

// exceed plays a surge, and checks that the load has kept its pace.
func (p *peak) exceed(rate float64) driver.Timeline {
	seconds := surgeSeconds
	if p.Quick {
		seconds = quickSurgeSeconds
	}
	p.Note("surge of %.0f queries/s", rate)
	p.demand(rate, staleBound)
	phase := p.Run(seconds)
	sent := float64(phase.Demand().Total()) / phase.Seconds()
	p.result.Add("load", sent >= driver.MinPace*rate, "%.0f of %.0f queries/s were made", sent, rate)
	return phase
}

func (r *result) checkSurge(phase driver.Timeline, capacity, minShare float64, calm outage) {
	d := phase.Demand()
	share := float64(d.Complete) / phase.Seconds() / capacity
	r.Add("goodput", share >= minShare, "complete responses at %.0f %% of the capacity; %.1f %% of the queries were marked, and %.1f %% late",
		100*share, 100*d.Share(d.Marked), 100*d.Share(d.Late))
	r.Add("recovery", calm.ended && calm.duration <= maxCalmDown, "incomplete until %.1f s after the surge", calm.duration.Seconds())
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
	r.Add("paused", paused == 0, "%d streams", paused)
	r.Add("status", named > 0 && blamedNetwork == 0, "%d of %d named the queries, and %d backlogs blamed the network", named, len(statuses), blamedNetwork)
}

// killInSurge requires that a failover ends while the surge lasts. The victim is the leader if the seed is odd.
func killInSurge(p *peak) {
	p.findCapacity()
	rate := p.Surge * p.Capacity
	p.Note("surge of %.0f queries/s", rate)
	p.demand(rate, staleBound)
	p.Run(steadySeconds)
	// No response is complete while a failover lasts.
	_, o := p.kill(p.Shape.Seed%2 == 1, rate, func(d driver.Demand) bool { return float64(d.Complete) >= minPlainGoodput*p.Capacity })
	p.result.Add("recovery", o.ended, "the failover lasted for %.0f s of the surge", o.duration.Seconds())
	p.demand(idleDemand, staleBoundAfterKill)
}

// slowNodes limits the nodes to the CPU that a third of a router's load takes, and then sends all of it.
func slowNodes(p *peak) {
	const firstRate = maxRouterDemand / 3
	rate := min(maxRouterDemand, firstRate*maxLoadCores/p.steadyAt(firstRate, staleBound, steadySeconds-1).FleetCores())
	p.LimitCPU(p.steadyAt(rate/3, staleBound, steadySeconds-1).NodeCores() / float64(p.row.hosts))
	p.result.checkRequests(p.exceed(rate).Demand())
	p.demand(idleDemand, staleBound)
}

func (r *result) checkRequests(d driver.Demand) {
	r.Add("requests", d.Failed == 0 && 2*d.Late < d.Total(), "%d of %d failed, and %.1f %% took %v or more", d.Failed, d.Total(), 100*d.Share(d.Late), driver.RouterTimeout)
	r.Add("load", !d.Normal(), "%.0f %% had no scores, and %.0f %% marked ones", 100*d.Share(d.Unscored), 100*d.Share(d.Marked))
}

func slowNodesBehindProxy() row {
	r := peakRow((*driver.Traffic).ProxyClient, slowNodes)
	r.proxy = true
	return r
}

// slowNodesBehindQueryServer has idle workers of Dynamo. A few other workers send the events, and are probed.
func slowNodesBehindQueryServer() row {
	r := peakRow(frontendClient, slowNodes)
	r.peakWorkers = peakWorkers / 10
	return r
}

// besidePatientClients sends a router's queries at a quarter of the capacity, while other clients fill the nodes.
// Each of those repeats one long JSON query, and waits up to 30 s for it.
func besidePatientClients(p *peak) {
	const timeout = 30 * time.Second
	p.findCapacity()
	p.Note("%d patient clients", patientClients)
	_, tokens := workload.RandomBlocks(rand.New(rand.NewPCG(p.Shape.Seed, 1)), 1, patientTokens)
	call := driver.Post("/query", "application/json", bench.Must(json.Marshal(p.Shape.Query(tokens))))
	call.Header.Set(api.TimeoutHeader, fmt.Sprint(timeout.Milliseconds()))
	stop := p.Flood(p.Nodes(), patientClients, call, 0, timeout)
	d := p.exceed(p.Capacity / 4).Demand()
	patient := stop()
	scored := d.Share(d.Complete + d.Marked)
	p.result.Add("scored", scored >= minScoredBesideOthers && patient.Served > 0, "%.1f %% of the router's queries, and %.1f %% complete; %d of %d patient ones",
		100*scored, 100*d.Share(d.Complete), patient.Served, patient.Total())
}

// smallNodeRow has one node with a tenth of a core, and a tenth of the fleet. Its queries are cheap, so connections and
// refusals weigh most. A kubelet probes the node, and the checked queries are those of a well-behaved client.
func smallNodeRow(reuse connectionReuse) row {
	connect := func(t *driver.Traffic) driver.Client { return withRetries(jsonClientWith(t, reuse)) }
	r := peakRow(connect, func(p *peak) {
		if p.Quota == 0 {
			p.LimitCPU(p.cores)
		}
		p.findCapacity()
		checkProbes := p.startProbes(p.Pick(0))
		from := len(p.Timeline)
		surge(minPlainGoodput)(p)
		checkProbes()
		checked := p.Timeline[from:].Scores()
		scored := 1 - float64(checked.Failed)/float64(checked.Total())
		p.result.Add("scored", scored >= minScoredBesideOthers, "%.1f %% of the well-behaved client's queries", 100*scored)
	})
	r.first = 1
	r.hosts = 1
	r.cores = smallNodeCores
	r.peakWorkers = smallNodeCores * peakWorkers
	return r
}

// probeInSurge requires that a kubelet would leave every node in its Service, while other processes compute on their core.
func probeInSurge(p *peak) {
	p.findCapacity()
	for range busyLoops {
		loop := bench.Must((&rig.Launcher{Command: p.OnNodeCore("sh", "-c", "while :; do :; done"), Dir: p.Dir}).Run("busy-loop"))
		defer loop.Kill()
	}
	checks := bench.Map(p.Nodes(), p.startProbes)
	p.exceed(p.Surge * p.Capacity)
	for _, check := range checks {
		check()
	}
	p.demand(idleDemand, staleBound)
}

// startProbes probes a node as the chart has a kubelet do: on a new connection, with a period and a timeout of 2 s.
func (p *peak) startProbes(n *driver.Node) (check func()) {
	const period = 2 * time.Second
	kubelet := &http.Client{Timeout: period, Transport: &http.Transport{DisableKeepAlives: true}}
	var total, failed, inARow, mostInARow int
	stop := p.Background(func(s *bench.Scenario) {
		for next := time.Now(); ; next = next.Add(period) {
			s.Sleep(time.Until(next))
			total++
			if res, err := (driver.Call{Path: "/ready?check=isolation"}).Send(p, kubelet, n.URL, io.Discard); err == nil && res.StatusCode == http.StatusOK {
				inARow = 0
				continue
			}
			inARow++
			failed++
			mostInARow = max(mostInARow, inARow)
		}
	})
	return func() {
		stop()
		p.result.Add("probes", total > 0 && mostInARow < 2, "%s: %d of %d failed, at most %d in a row", n.Name, failed, total, mostInARow)
	}
}

// referenceRow gives the rows with more threads their rate of queries, and the goodput to compare with.
const referenceRow = "surge"

// surgeResult is what the clients got in a surge.
type surgeResult struct {
	Capacity, Seconds float64
	Demand            driver.Demand
}

func (s *surgeResult) goodput() float64 { return float64(s.Demand.Complete) / s.Seconds }

// withReference makes referenceRow precede the rows that need it.
func withReference(names []string) []string {
	first := slices.IndexFunc(names, func(name string) bool { return rows[name].threads > 0 })
	if first < 0 || slices.Contains(names[:first], referenceRow) {
		return names
	}
	others := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == referenceRow })
	return slices.Insert(others, first, referenceRow)
}

func latestReference(finished []job, results []result) *surgeResult {
	for i, j := range slices.Backward(finished) {
		if j.Trial.Row == referenceRow {
			return results[i].Surge
		}
	}
	return nil
}

// threadsRow repeats the surge of referenceRow with more threads than the nodes get cores.
func threadsRow(threads int, minRatio, maxMarked float64) row {
	r := peakRow(routersClient, func(p *peak) {
		bench.Require(p.Reference != nil, bench.ErrCluster, "the row %s has no result to compare with", referenceRow)
		p.Capacity = p.Reference.Capacity
		surge(0)(p)
		p.result.checkThreads(p.result.Surge, p.Reference, minRatio, maxMarked)
	})
	r.threads = threads
	return r
}

// checkThreads allows a critical status only if any share of the responses may be marked.
func (r *result) checkThreads(got, reference *surgeResult, minRatio, maxMarked float64) {
	ratio := got.goodput() / reference.goodput()
	marked := float64(got.Demand.Marked) / math.Max(1, float64(got.Demand.Marked+got.Demand.Complete))
	ok := ratio >= minRatio && (maxMarked == 1 || marked < maxMarked && r.critical == 0)
	r.Add("threads", ok, "%.0f complete responses/s, %.2f times one thread's; %.1f %% of the responses marked, and %d statuses critical",
		got.goodput(), ratio, 100*marked, r.critical)
}
