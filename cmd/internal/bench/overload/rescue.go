package main

import (
	"errors"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

// rescueNIC lets three nodes join one whose NIC is full.
func rescueNIC(t *trial) error {
	if err := t.exceedCard(overloadSeconds); err != nil {
		return err
	}
	return t.joinThree(func(event string) error { return t.recover(event, !t.Quick) })
}

// rescueCPU lets three nodes join one whose CPU is full.
func rescueCPU(t *trial) error {
	if err := t.exceedCPU(overloadSeconds); err != nil {
		return err
	}
	return t.joinThree(t.awaitRest)
}

func (t *trial) joinThree(watch func(event string) error) error {
	if err := errors.Join(t.Start(1), t.Start(2), t.Start(3)); err != nil {
		return err
	}
	stopProfiles := t.profileFirst()
	err := watch("three nodes join")
	return errors.Join(err, stopProfiles())
}

// awaitRest watches a cluster until maxRestSeconds after an event, and then for quietSeconds.
func (t *trial) awaitRest(event string) error {
	from := t.Note("%s", event)
	rested := from // the first sample after the latest move
	for t.Timeline[from:].Seconds() < maxRestSeconds+quietSeconds {
		if err := t.Run(1); err != nil {
			return err
		}
		if t.Timeline.Tail(2).StreamsMoved() || t.Settled() != nil {
			rested = len(t.Timeline)
		}
	}
	t.result.checkRest(event, t.Timeline[from:], t.Timeline[from:rested])
	return nil
}

// checkRest checks the phase after an event. moving is its part until the last move.
func (r *result) checkRest(event string, phase, moving limited.Timeline) {
	first := 0
	for first < len(phase) && phase[:first].Seconds() < maxRecoverySeconds {
		first++
	}
	share := exactShare(phase[first:])
	r.add("exact", share >= minExact, "%s: from %d s on, %.1f %% of the responses are exact and unmarked", event, maxRecoverySeconds, 100*share)
	r.add("rest", moving.Seconds() <= maxRestSeconds, "streams or replicas moved until %.0f s", moving.Seconds())
}

// exactShare returns the share of the probes that were exact and unmarked, without the seconds that a stall excuses.
func exactShare(phase limited.Timeline) float64 {
	exact, total := 0, 0
	for _, s := range phase {
		if !s.Excused() {
			exact += s.Exact
			total += s.Total()
		}
	}
	return float64(exact) / float64(max(1, total))
}
