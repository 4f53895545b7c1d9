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

// exceedCPU holds the node to the CPU share with which it applies 1/overloadFactor of the batches. That share then
// holds for all nodes. A node gets more efficient as it falls behind, so finding the share takes several attempts.
// Each begins without a backlog, so that the overload lasts as long as in exceedCard.
// The load rises if the share would be below minCores.
func (t *trial) exceedCPU(seconds int) error {
	const maxAttempts, tolerance = 8, 1.04
	t.load(1, staleBound)
	if err := t.Run(warmSeconds); err != nil {
		return err
	}
	_, used := t.Timeline.Tail(adjustSeconds).Busiest(cpuUse)
	share := cmp.Or(t.CPU, used/overloadFactor/overloadFactor)
	for range maxAttempts {
		if t.CPU == 0 && share <= minCores {
			t.Mbit *= overloadFactor * minCores / share
			t.load(1, staleBound)
			share = overloadFactor * minCores
		}
		t.Note("overload")
		applied, last, err := t.holdBehind(share, seconds)
		if err != nil {
			return err
		}
		share = last
		if applied <= tolerance/overloadFactor {
			t.result.add("load", true, "%.0f Mbit/s, %.2f times what the node applied; every node gets %.3f cores", t.Mbit, 1/applied, share)
			return nil
		}
		t.LimitCPU(0)
		if err := t.Run(warmSeconds); err != nil {
			return err
		}
	}
	return errors.New("the node did not stay behind; lower -cpu or raise -mbit")
}

// minCores is the least share of a node. With less, its fixed costs would decide the result: at 0.12 cores,
// four nodes at rest use nine tenths of their shares.
const minCores = 0.2

// adjustSeconds is the interval at which holdBehind corrects the share.
const adjustSeconds = 2

// holdBehind limits the node's CPU for a time. It returns the part of the batches that the node applied, and the last share.
func (t *trial) holdBehind(share float64, seconds int) (applied, last float64, err error) {
	const window = 3 // steps from which the next share follows
	var readings []limited.Streams
	appliedIn := func(steps int) float64 {
		a, b := readings[len(readings)-1-steps], readings[len(readings)-1]
		return float64(b.Applied-a.Applied) / float64(max(1, b.Published-a.Published))
	}
	for step := 0; ; step++ {
		now, err := t.Streams()
		if err != nil {
			return 0, 0, err
		}
		readings = append(readings, now)
		if recent := min(step, window); recent > 0 {
			_, used := t.Timeline.Tail(recent * adjustSeconds).Busiest(cpuUse)
			share = cmp.Or(t.CPU, max(minCores, used/overloadFactor/min(max(appliedIn(recent), 0.5), 1)))
		}
		t.LimitCPU(share)
		if step*adjustSeconds >= seconds {
			return appliedIn(step), share, nil
		}
		if err := t.Run(adjustSeconds); err != nil {
			return 0, 0, err
		}
	}
}
