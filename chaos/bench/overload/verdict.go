package main

import (
	"maps"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
)

// The limits of the checks, which the package comment lists.
const (
	staleBound                                    = 2 * time.Second
	staleBoundAfterKill                           = driver.StaleBound
	maxRecoverySeconds                            = 60
	maxSlowSeconds, maxReturnSeconds, minUnmarked = 30, 600, 0.99 // with one slow node
	maxHandoverSeconds                            = 70            // from a slow node, for streams without replay
	maxRestSeconds, minExact                      = 180, 0.97     // after a join to a node that lacks CPU
	minCurrent                                    = 0.5
	maxImbalance                                  = 0.2
	maxReplayFactor                               = 2

	// A node may use baseMiB, which covers its two receive buffers, and blockBytes for each block of the fleet.
	baseMiB, blockBytes = 640, 100
)

func (r *result) checkRecovery(row row, event string, phase driver.Timeline) {
	seconds, clean := phase.Recovery()
	if clean < steadySeconds {
		r.Add("recovery", false, "%s: not exact and unmarked after %.0f s", event, phase.Seconds())
		return
	}
	limit := float64(maxRecoverySeconds)
	if row.slow {
		if limit = maxSlowSeconds; !row.replay {
			limit += maxHandoverSeconds
		}
	}
	r.Add("recovery", seconds <= limit, "%s: %.0f s", event, seconds)
}

// checkUnmarked checks the probes that any backlog marks, and all probes.
func (r *result) checkUnmarked(phase driver.Timeline) {
	sum := phase.Unexcused().Scores()
	all, unrestricted := exactShare(sum), float64(sum.UnrestrictedExact)/float64(max(1, sum.Unrestricted))
	r.Add("unmarked", min(all, unrestricted) >= minUnmarked, "in the next %.0f s, %.2f %% of the responses without candidates, and %.2f %% of all", phase.Seconds(), 100*unrestricted, 100*all)
}

// exactShare returns the share of the probes that were exact and unmarked.
func exactShare(s driver.Scores) float64 { return float64(s.Exact) / float64(max(1, s.Total())) }

// checkTimeline adds the findings that all rows have. losses is the clears that the nodes counted, and blocks what the fleet holds.
func (r *result) checkTimeline(row row, losses, blocks int) {
	sum := r.Timeline.Scores()
	probes, wrong, failed := sum.Total()-sum.Routed, sum.WrongUnmarked, sum.Failed
	losses = max(losses, sum.Cleared)
	excused, deaths := len(r.Timeline)-len(r.Timeline.Unexcused()), 0
	var peak float64
	quarantined := map[int]bool{}
	for i, s := range r.Timeline {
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
	r.Add("marks", wrong == 0 && probes > failed, "%d of %d scores were wrong and unmarked; %d queries failed", wrong, probes-failed, failed)
	r.Add("cleared", losses == 0 || row.mayClear, "%d workers", losses)
	r.checkQuarantines(quarantined)
	r.Add("deaths", deaths == 0, "a live node was declared dead %d times", deaths)
	if x := r.Timeline.Last().Replays; row.replay {
		needed := x.MissedBytes
		if row.hangsDisk { // the node misses nothing, but its successors start at its last cursor, up to a second back
			needed += int(r.Timeline.Last().Mbit * 1e6 / 8 / float64(row.hosts))
		}
		r.Add("replays", x.Bytes == 0 || x.Bytes < maxReplayFactor*needed, "%.1f MB in %d requests, for %.1f MB missed",
			float64(x.Bytes)/1e6, x.Requests, float64(x.MissedBytes)/1e6)
	}
	r.Add("memory", peak <= float64(baseMiB+blocks*blockBytes>>20), "at most %.0f MiB per node, for %.1f million blocks", peak, float64(blocks)/1e6)
	r.Add("machine", r.Timeline.Pace() >= driver.MinPace, "%.0f %% of the load was published, with %.2f cores for %.0f s; the longest stall took %d ms, and stalls excuse marks in %d s",
		100*r.Timeline.Pace(), allCores(r.Timeline), r.Timeline.Seconds(), r.Timeline.LongestStall().Milliseconds(), excused)
	stolen := r.Timeline.Mean(func(s driver.Sample) float64 { return s.StolenCores })
	r.Add("steal", true, "the hypervisor withheld %.2f cores", stolen)
}

// checkQuarantines requires a quarantine of the impaired nodes, and of no other. A node that leaves, or that counts
// as dead, may lose its work without one.
func (r *result) checkQuarantines(quarantined map[int]bool) {
	ok := true
	for node := range quarantined {
		ok = ok && slices.Contains(r.impaired, node)
	}
	for _, node := range r.impaired {
		accused := slices.ContainsFunc(r.Timeline, func(s driver.Sample) bool { return s.Nodes[node].Accused })
		ok = ok && (quarantined[node] || accused || r.leaves)
	}
	r.Add("quarantine", ok, "of the nodes %v, with %v impaired (counted from 0)", slices.Sorted(maps.Keys(quarantined)), r.impaired)
}

func allCores(phase driver.Timeline) float64 { return phase.FleetCores() + phase.NodeCores() }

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
