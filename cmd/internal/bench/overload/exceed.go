package main

import (
	"cmp"
	"errors"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

// exceedCard starts at half of the load, which the card carries, and then plays all of it.
func (t *trial) exceedCard(seconds int) error {
	t.load(0.5, staleBound)
	if err := t.Run(warmSeconds); err != nil {
		return err
	}
	t.load(1, staleBound)
	from := t.Note("overload")
	if err := t.Run(seconds); err != nil {
		return err
	}
	mbit := t.Timeline[from:].Mean(func(s limited.Sample) float64 { return s.Mbit })
	t.result.add("load", mbit >= minPace*t.Mbit, "%.0f Mbit/s of events for a card of %.0f Mbit/s", mbit, t.CardMbit)
	return nil
}

// exceedCPU holds the node to the CPU share with which it applies 1/overloadFactor of the batches. A node
// gets more efficient as it falls behind, so the share is adjusted throughout. Its last value then holds for all nodes.
func (t *trial) exceedCPU(seconds int) error {
	const (
		stepSeconds, maxSteps = 2, 40
		window                = 3   // steps from which the next share follows
		behind                = 0.9 // of the batches
		tolerance             = 1.04
	)
	t.load(1, staleBound)
	if err := t.Run(warmSeconds); err != nil {
		return err
	}
	first, err := t.Streams()
	if err != nil {
		return err
	}
	readings := []limited.Streams{first} // since the node last kept up
	applied := func(steps int) float64 {
		a, b := readings[len(readings)-1-steps], readings[len(readings)-1]
		return float64(b.Applied-a.Applied) / float64(max(1, b.Published-a.Published))
	}
	_, used := t.Timeline.Tail(stepSeconds).Busiest(cpuUse)
	share := cmp.Or(t.CPU, used/overloadFactor/overloadFactor)
	t.LimitCPU(share)
	t.Note("overload")
	needed := seconds / stepSeconds
	for range maxSteps {
		if err := t.Run(stepSeconds); err != nil {
			return err
		}
		now, err := t.Streams()
		if err != nil {
			return err
		}
		readings = append(readings, now)
		steps := len(readings) - 1
		recent := min(steps, window)
		_, used = t.Timeline.Tail(recent * stepSeconds).Busiest(cpuUse)
		share = cmp.Or(t.CPU, used/overloadFactor/min(max(applied(recent), 0.5), 1))
		t.LimitCPU(share)
		switch {
		case applied(steps) > behind:
			readings = readings[steps:]
		case steps >= needed && applied(needed) <= tolerance/overloadFactor:
			t.result.add("load", true, "%.2f times what the node applied; every node gets %.3f cores", 1/applied(needed), share)
			return nil
		}
	}
	return errors.New("the node did not stay behind; lower -cpu or raise -mbit")
}
