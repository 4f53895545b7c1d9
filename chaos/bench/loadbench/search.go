package loadbench

import "github.com/kvcluster/kvcluster/chaos/bench/driver"

// minFactor ends a search on a cluster that serves almost nothing.
const minFactor = 1.0 / 8

// search sets Steps, Held and Limit. play plays a multiple of the given load.
func (r *Result) search(play func(factor float64, seconds int) *Step) {
	once := func(factor float64, seconds int) bool {
		step := play(factor, seconds)
		r.Steps = append(r.Steps, step)
		if step.Limit == nil {
			r.Held = step
		}
		return step.Limit == nil
	}
	window, ceiling := int(r.Config.Window.Seconds()), r.Config.MaxFactor
	if r.Config.Raise == raiseNone {
		once(1, window)
		r.Limit = r.Steps[0].Limit
		return
	}
	holds := func(factor float64, seconds int) bool {
		if factor < minFactor || factor > ceiling {
			return false
		}
		if once(factor, seconds) {
			return true
		}
		return once(factor, seconds) // one stall of a machine must not end the search
	}

	// The load doubles first, because the given one can be far below the capacity.
	factor := 1.0
	for factor < ceiling && holds(factor, driver.StepSeconds) {
		factor = min(2*factor, ceiling)
	}
	if factor < ceiling || !holds(ceiling, window) {
		if _, err := driver.HighestLoad(0.75*factor, window, holds); err != nil {
			r.Held = nil
		}
	}
	if r.Held == nil && r.limitAboveHeld().Kind == limitGenerator {
		once(1, window) // the nodes average their loads over more than a short step
	}
	r.Limit = r.limitAboveHeld()
}

// limitAboveHeld returns the limit of the lowest load that failed above the one that held.
func (r *Result) limitAboveHeld() *Limit {
	var lowest *Step
	for _, s := range r.Steps {
		above := r.Held == nil || s.Factor > r.Held.Factor
		if s.Limit != nil && above && (lowest == nil || s.Factor <= lowest.Factor) {
			lowest = s
		}
	}
	if lowest == nil {
		return &Limit{Kind: limitCeiling, Text: "no limit was met up to --max-factor"}
	}
	return lowest.Limit
}
