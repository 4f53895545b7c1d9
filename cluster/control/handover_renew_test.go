package control

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/admission"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestHandoverOfALargeWorkerIsNotForced(t *testing.T) {
	for adopter, want := range map[string]time.Duration{"b": admission.MaxRenewal + handoverTimeout, "a": handoverTimeout} {
		now := time.Now()
		clock := handoverDeadlines{1: {Handover: state.Handover{ID: 1, Step: state.HandoverRelease, From: "a", To: "b"}, due: admission.NewDeadline(now, handoverTimeout)}}
		due := clock[1].due
		for ; !due.Expired(now, false) && due.Waited(now) < time.Hour; due = clock[1].due {
			now = now.Add(time.Second)
			clock.renew(now, func(member string) bool { return member == adopter })
		}
		if got := due.Waited(now); got != want {
			t.Errorf("while %s receives blocks: overdue after %v, want %v", adopter, got, want)
		}
	}
}
