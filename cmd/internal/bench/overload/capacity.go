package main

import "github.com/kvcluster/kvcluster/cmd/internal/bench/limited"

// findCapacity sets bestRate and capacity, and then waits until the cluster is at rest.
func (p *peak) findCapacity() (err error) {
	p.Note("search for the capacity")
	if p.bestRate, err = p.findBestRate(); err != nil {
		return err
	}
	p.capacity = p.bestRate
	if p.Quick {
		if p.capacity, err = sustainedRate(p.bestRate, p.secondAt); err != nil {
			return err
		}
	}
	p.result.add("capacity", p.capacity > 0, "%.0f queries/s; the best step had %.0f", p.capacity, p.bestRate)
	if p.capacity == 0 {
		return errNoRecovery
	}
	return p.settle()
}

// findBestRate raises the rate until one fails three times, so that a stall of the machine does not end the search.
func (p *peak) findBestRate() (best float64, _ error) {
	const maxSteps, attempts = 60, 3
	seconds := 2
	if p.Quick {
		seconds = 1
	}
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

// sustainedRate lowers a rate until it is served for steadySeconds, as a recovery must be, but not below lightDemand.
// The best single second is no capacity: it has no garbage collection, and the machine was at its fastest.
func sustainedRate(rate float64, secondAt func(rate float64) (limited.Timeline, error)) (float64, error) {
	const stepDown = 0.9
	var phase limited.Timeline
	for rate > lightDemand && len(phase) < steadySeconds {
		second, err := secondAt(rate)
		if err != nil {
			return 0, err
		}
		phase = append(phase, second...)
		if !servedAt(rate, phase) {
			rate = max(stepDown*rate, lightDemand)
			phase = nil
		}
	}
	return rate, nil
}

func (p *peak) secondAt(rate float64) (limited.Timeline, error) {
	p.demand(rate, staleBound)
	return p.runFor(1)
}

// servedAt also counts the responses, because queries that are still in a growing queue have not been served.
func servedAt(rate float64, phase limited.Timeline) bool {
	d := phase.Demand()
	return normal(d) && float64(d.Total()) >= minPace*rate*phase.Seconds()
}
