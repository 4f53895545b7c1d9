package main

import (
	"cmp"
	"errors"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
)

const (
	// minCores is the least share of a node. With less, its fixed costs would decide the result: at 0.12 cores,
	// four nodes at rest use nine tenths of their shares.
	minCores = 0.2
	// adjustSeconds is the interval at which holdBehind corrects the share.
	adjustSeconds = 2
)

// rescueNIC lets three nodes join one whose NIC is full.
func rescueNIC(t *trial) {
	t.exceedCard(overloadSeconds)
	t.joinThree()
	t.recover("three nodes join", !t.Quick)
}

// rescueCPU lets three nodes join one whose CPU is full. It watches them for maxRestSeconds, and then for quietSeconds.
func rescueCPU(t *trial) {
	t.exceedCPU(overloadSeconds)
	t.joinThree()
	t.Note("three nodes join")
	var moving driver.Timeline
	phase, _ := t.Until(maxRestSeconds+quietSeconds, func(phase driver.Timeline) bool {
		if t.Timeline.Tail(2).StreamsMoved() || t.Settled() != nil {
			moving = phase
		}
		return false
	})
	t.result.checkRest("three nodes join", phase, moving)
}

func (t *trial) joinThree() {
	for node := 1; node <= 3; node++ {
		t.BeginNode(node)
	}
}

// checkRest checks the phase after an event. moving is its part until the last move.
func (r *result) checkRest(event string, phase, moving driver.Timeline) {
	first := 0
	for first < len(phase) && phase[:first].Seconds() < maxRecoverySeconds {
		first++
	}
	share := exactShare(phase[first:].Unexcused().Scores())
	r.Add("exact", share >= minExact, "%s: from %d s on, %.1f %% of the responses are exact and unmarked", event, maxRecoverySeconds, 100*share)
	r.Add("rest", moving.Seconds() <= maxRestSeconds, "streams or replicas moved until %.0f s", moving.Seconds())
}

// exceedCard starts at half of the load, which the card carries, and then plays all of it.
func (t *trial) exceedCard(seconds int) {
	t.load(0.5, staleBound)
	t.Run(warmSeconds)
	t.load(1, staleBound)
	t.Note("overload")
	mbit := t.Run(seconds).Mbit()
	t.result.Add("load", mbit >= driver.MinPace*t.Mbit, "%.0f Mbit/s of events for a card of %.0f Mbit/s", mbit, t.Limits.CardMbit)
}

// exceedCPU holds the node to the CPU share with which it applies 1/overloadFactor of the batches. That share then
// holds for all nodes. A node gets more efficient as it falls behind, so finding the share takes several attempts.
// Each begins without a backlog, so that the overload lasts as long as in exceedCard.
// The load rises if the share would be below minCores.
func (t *trial) exceedCPU(seconds int) {
	const maxAttempts, tolerance = 8, 1.04
	t.load(1, staleBound)
	_, used := t.Run(warmSeconds).Tail(adjustSeconds).Busiest(driver.NodeSample.CPU)
	share := cmp.Or(t.CPU, used/overloadFactor/overloadFactor)
	for range maxAttempts {
		if t.CPU == 0 && share <= minCores {
			t.Mbit *= overloadFactor * minCores / share
			t.load(1, staleBound)
			share = overloadFactor * minCores
		}
		t.Note("overload")
		var applied float64
		applied, share = t.holdBehind(share, seconds)
		if applied <= tolerance/overloadFactor {
			t.result.Add("load", true, "%.0f Mbit/s, %.2f times what the node applied; every node gets %.3f cores", t.Mbit, 1/applied, share)
			return
		}
		t.LimitCPU(0)
		t.Run(warmSeconds)
	}
	bench.Check(errors.New("the node did not stay behind; lower -cpu or raise -mbit"))
}

// holdBehind limits the node's CPU for a time. It returns the part of the batches that the node applied, and the last share.
func (t *trial) holdBehind(share float64, seconds int) (applied, last float64) {
	const window = 3 // steps from which the next share follows
	var readings []driver.Streams
	appliedIn := func(steps int) float64 {
		a, b := readings[len(readings)-1-steps], readings[len(readings)-1]
		return float64(b.Applied-a.Applied) / float64(max(1, b.Published-a.Published))
	}
	for step := 0; ; step++ {
		readings = append(readings, bench.Must(t.Streams()))
		if recent := min(step, window); recent > 0 {
			_, used := t.Timeline.Tail(recent * adjustSeconds).Busiest(driver.NodeSample.CPU)
			share = cmp.Or(t.CPU, max(minCores, used/overloadFactor/min(max(appliedIn(recent), 0.5), 1)))
		}
		t.LimitCPU(share)
		if step*adjustSeconds >= seconds {
			return appliedIn(step), share
		}
		t.Run(adjustSeconds)
	}
}
