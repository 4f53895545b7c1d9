package main

import "github.com/kvcluster/kvcluster/cmd/internal/bench/limited"

// findCapacity sets Capacity unless it is given, and then waits until the cluster is at rest.
func (p *peak) findCapacity() (err error) {
	if p.Capacity > 0 {
		return nil
	}
	p.Note("search for the capacity")
	if p.Capacity, err = p.findBestRate(); err != nil {
		return err
	}
	p.result.add("capacity", p.Capacity > 0, "%.0f queries/s", p.Capacity)
	if p.Capacity == 0 {
		return errNoRecovery
	}
	return p.settle()
}

// findBestRate raises the rate until one fails three times, so that a stall of the machine does not end the search.
func (p *peak) findBestRate() (best float64, _ error) {
	const maxSteps, attempts, seconds = 60, 3, 2
	rate := float64(lightDemand)
	failures := 0
	for step := 0; step < maxSteps && failures < attempts; step++ {
		p.demand(rate, staleBound)
		phase, err := p.runFor(seconds)
		if err != nil {
			return 0, err
		}
		if !servedAt(rate, phase) {
			failures++
			continue
		}
		failures = 0
		best = rate
		rate *= min(max(1/phase.Mean(nodeCores), 1.08), 2)
	}
	return best, nil
}

// servedAt also counts the responses, because queries that are still in a growing queue have not been served.
func servedAt(rate float64, phase limited.Timeline) bool {
	d := phase.Demand()
	return normal(d) && float64(d.Total()) >= minPace*rate*phase.Seconds()
}
