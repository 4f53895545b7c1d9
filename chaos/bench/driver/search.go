package driver

import (
	"fmt"
	"math"
)

const (
	// MinPace is the share of the intended load that the generator must reach.
	MinPace = 0.95
	// StepSeconds is the length of an attempt of HighestLoad.
	StepSeconds = 3
	// Resolution is the factor between a load that HighestLoad reports and one that has failed.
	Resolution = 1.06
)

// HighestLoad raises the load in coarse and short steps until one fails twice, and bisects that step.
// It then lowers the load until it holds for the window. The last call of holds is for the returned load.
func HighestLoad(load float64, window int, holds func(load float64, seconds int) bool) (float64, error) {
	const coarseStep, maxAttempts = 1.25, 30
	low, high, retried := 0.0, math.Inf(1), false
	for range maxAttempts {
		if high/low <= Resolution {
			if holds(load, window) {
				return load, nil
			}
			load /= Resolution
			continue
		}
		switch {
		case holds(load, StepSeconds):
			low, retried = load, false
		case math.IsInf(high, 1) && !retried:
			retried = true
			continue
		default:
			high = load
		}
		switch {
		case math.IsInf(high, 1):
			load *= coarseStep
		case low == 0:
			load /= coarseStep
		case high/low <= Resolution:
			load = low
		default:
			load = math.Sqrt(low * high)
		}
	}
	return 0, fmt.Errorf("found no highest load in %d attempts, the last at %.0f", maxAttempts, load)
}

// Holds plays the current load until all probes and requests were exact and unmarked for some seconds, or one was not.
// Samples that a stall of the machine excuses do not count.
func (t *Traffic) Holds(seconds int) (phase Timeline, ok bool) {
	var bad float64
	var clean int
	phase, _ = t.Until(2*seconds, func(phase Timeline) bool {
		bad, clean = phase.Recovery()
		return bad > 0 || clean == seconds
	})
	return phase, bad == 0 && clean == seconds
}

// HighestDemand raises Load.Demand from its value in load until a rate fails three times, so that a stall of the machine does not
// end the search. It returns the best rate, or 0. The share of their CPU that the nodes have used selects the next step.
func (t *Traffic) HighestDemand(load Load, used func(phase Timeline) float64) (best float64) {
	const maxSteps, attempts, seconds = 60, 3, 2
	for step, failures := 0, 0; step < maxSteps && failures < attempts; step++ {
		t.SetLoad(load)
		phase := t.Run(seconds)
		if !phase.Served(load.Demand) {
			failures++
			continue
		}
		failures = 0
		best = load.Demand
		load.Demand *= min(max(1/used(phase), 1.08), 2)
	}
	return best
}

// Served reports whether a rate of Load.Demand was normal. It also counts the responses, because queries that are still in a
// growing queue have not been served.
func (t Timeline) Served(rate float64) bool {
	d := t.Demand()
	return d.Normal() && float64(d.Total()) >= MinPace*rate*t.Seconds()
}
