package main

import (
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

// The limits of the checks, which the package comment lists.
const (
	staleBound                                    = 2 * time.Second
	staleBoundAfterKill                           = 3250 * time.Millisecond // docs/guarantees.md
	maxRecoverySeconds                            = 60
	maxSlowSeconds, maxReturnSeconds, minUnmarked = 30, 600, 0.99 // with one slow node
	maxHandoverSeconds                            = 70            // from a slow node, for streams without replay
	maxRestSeconds, minExact                      = 180, 0.97     // after a join to a node that lacks CPU
	minCurrent                                    = 0.5
	maxImbalance                                  = 0.2
	maxReplayFactor                               = 2
	minPace                                       = 0.95 // of the intended load

	// A node may use baseMiB, which covers its two receive buffers, and blockBytes for each block of the fleet.
	baseMiB, blockBytes = 640, 100
)

func (r *result) checkRecovery(row row, event string, phase limited.Timeline) {
	seconds, clean := phase.Recovery()
	if clean < steadySeconds {
		r.add("recovery", false, "%s: not exact and unmarked after %.0f s", event, phase.Seconds())
		return
	}
	limit := float64(maxRecoverySeconds)
	if row.slow {
		if limit = maxSlowSeconds; !row.replay {
			limit += maxHandoverSeconds
		}
	}
	r.add("recovery", seconds <= limit, "%s: %.0f s", event, seconds)
}

// checkUnmarked checks the probes that any backlog marks, and all probes.
func (r *result) checkUnmarked(phase limited.Timeline) {
	var sum limited.Scores
	total := 0
	for _, s := range phase {
		if !s.Excused() {
			sum.Exact, total = sum.Exact+s.Exact, total+s.Total()
			sum.Unrestricted, sum.UnrestrictedExact = sum.Unrestricted+s.Unrestricted, sum.UnrestrictedExact+s.UnrestrictedExact
		}
	}
	all, unrestricted := float64(sum.Exact)/float64(max(1, total)), float64(sum.UnrestrictedExact)/float64(max(1, sum.Unrestricted))
	r.add("unmarked", min(all, unrestricted) >= minUnmarked, "in the next %.0f s, %.2f %% of the responses without candidates, and %.2f %% of all", phase.Seconds(), 100*unrestricted, 100*all)
}

// checkTimeline adds the findings that all rows have. losses is the clears that the nodes counted, and blocks what the fleet holds.
func (r *result) checkTimeline(row row, losses, blocks int) {
	var probes, wrong, failed, deaths, excused int
	var peak float64
	quarantined := map[int]bool{}
	for i, s := range r.Timeline {
		probes, wrong, failed = probes+s.Total()-s.Routed, wrong+s.WrongUnmarked, failed+s.Failed
		losses = max(losses, s.Cleared)
		if s.Excused() {
			excused++
		}
		for k, n := range s.Nodes {
			peak = max(peak, n.PeakMiB)
			if n.Quarantined {
				quarantined[k] = true
			}
			if n.Accused && !r.halted[k] && (i == 0 || !r.Timeline[i-1].Nodes[k].Accused) {
				deaths++
			}
		}
	}
	r.add("marks", wrong == 0 && probes > failed, "%d of %d scores were wrong and unmarked; %d queries failed", wrong, probes-failed, failed)
	r.add("cleared", losses == 0 || row.mayClear, "%d workers", losses)
	r.checkQuarantines(quarantined)
	r.add("deaths", deaths == 0, "a live node was declared dead %d times", deaths)
	if x := r.Timeline.Last().Replays; row.replay {
		needed := x.MissedBytes
		if row.hangsDisk { // the node misses nothing, but its successors start at its last cursor, up to a second back
			needed += int(r.Timeline.Last().Mbit * 1e6 / 8 / float64(row.hosts))
		}
		r.add("replays", x.Bytes == 0 || x.Bytes < maxReplayFactor*needed, "%.1f MB in %d requests, for %.1f MB missed",
			float64(x.Bytes)/1e6, x.Requests, float64(x.MissedBytes)/1e6)
	}
	r.add("memory", peak <= float64(baseMiB+blocks*blockBytes>>20), "at most %.0f MiB per node, for %.1f million blocks", peak, float64(blocks)/1e6)
	r.add("machine", r.Timeline.Pace() >= minPace, "%.0f %% of the load was published, with %.2f cores for %.0f s; the longest stall took %d ms, and stalls excuse marks in %d s",
		100*r.Timeline.Pace(), r.Timeline.Mean(allCores), r.Timeline.Seconds(), r.Timeline.LongestStall().Milliseconds(), excused)
	stolen := r.Timeline.Mean(func(s limited.Sample) float64 { return s.StolenCores })
	r.add("steal", true, "the hypervisor withheld %.2f cores", stolen)
}

// checkQuarantines requires a quarantine of the impaired nodes, and of no other. A node that leaves, or that counts
// as dead, may lose its work without one.
func (r *result) checkQuarantines(quarantined map[int]bool) {
	ok := true
	for node := range quarantined {
		ok = ok && slices.Contains(r.impaired, node)
	}
	for _, node := range r.impaired {
		accused := slices.ContainsFunc(r.Timeline, func(s limited.Sample) bool { return s.Nodes[node].Accused })
		ok = ok && (quarantined[node] || accused || r.leaves)
	}
	r.add("quarantine", ok, "of the nodes %v, with %v impaired (counted from 0)", slices.Sorted(maps.Keys(quarantined)), r.impaired)
}

func allCores(s limited.Sample) float64 { return s.FleetCores + nodeCores(s) }

func nodeCores(s limited.Sample) (cores float64) {
	for _, n := range s.Nodes {
		cores += n.Cores
	}
	return cores
}

// eventLoads returns each node's events over its share, given each worker's ingest node and weight.
func eventLoads(ingestNodes, weights []int, nodes int) (loads []float64, even bool) {
	loads = make([]float64, nodes)
	total := 0
	for worker, node := range ingestNodes {
		total += weights[worker]
		if node >= 0 {
			loads[node] += float64(weights[worker] * nodes)
		}
	}
	for i := range loads {
		loads[i] /= float64(total)
	}
	return loads, !slices.Contains(ingestNodes, -1) && slices.Min(loads) >= 1-maxImbalance && slices.Max(loads) <= 1+maxImbalance
}
