package queue

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

func TestAConversationInALowerTierIsNotEvicted(t *testing.T) {
	for name, c := range map[string]struct {
		value int
		held  int32
		want  warmth
		lost  float64
	}{
		"in host memory": {value: 800, held: 1000, want: warm},
		"on disk":        {value: 300, held: 1000, want: warm},
		"partly on disk": {value: 120, held: 400, want: evicted, lost: 600},
	} {
		for state, g := range map[string]*rig{"idle": newRig(1, 1, fewSlots), "full": fullRig(t, 1)} {
			j := g.newJob(chat, 1100, 60)
			j.Prompt.Previous = policy.Turn{Rank: policy.RankID("e", 0), Tokens: 1000}
			j.cached = map[int]int{0: c.value}
			j.held = c.held
			j.add()
			for i := 0; i < 1000 && j.waits(); i++ {
				g.run(step)
			}
			lost := j.router.thrash.lost // which later requests may have faded
			if j.waits() || j.warmth != c.want || lost > c.lost || lost < 0.9*c.lost {
				t.Errorf("%s, engine %s: warmth %d with %g tokens lost, want %d with %g", name, state, j.warmth, lost, c.want, c.lost)
			}
		}
	}
}

// Only a lane's first request is decided, so a later one at the front would keep an older one beyond its deferral.
func TestDeferredRequestsLeaveInOrderOfArrival(t *testing.T) {
	g := newRig(1, 1, engine{slots: 100, token: 10 * time.Microsecond, pass: 20 * time.Millisecond})
	g.add(chat, 200, 100_000) // keeps the rank from being idle
	g.run(time.Second)
	g.routers[0].thrash = thrash{overloadedUntil: time.Hour, deferredUntil: time.Hour}
	var jobs []*job
	for range 10 {
		jobs = append(jobs, g.add(chat, 1000, 60))
	}
	g.run(time.Minute)
	for _, j := range jobs[:9] {
		g.routers[0].Remove(&j.Request)
	}
	oldest := jobs[9]
	later := g.add(chat, 1000, 60)
	g.run(maxDeferral - time.Minute + time.Second)
	if oldest.waits() || !later.waits() {
		t.Errorf("after %v, the oldest request waits: %v, and the later one: %v", maxDeferral, oldest.waits(), later.waits())
	}
}

// Package scoring describes a first turn with a Previous that has the prompt's length and no rank.
func TestAFirstTurnIsNoEvidenceOfEviction(t *testing.T) {
	first := &policy.Prompt{Tokens: 1000, Previous: policy.Turn{Tokens: 1000}}
	var caches thrash
	caches.count(first, 0)
	if w := warmthOf(first, 0); w != cold || caches.lost > 0 || caches.repeated > 0 {
		t.Errorf("warmth %d, with %g tokens lost and %g repeated", w, caches.lost, caches.repeated)
	}
	later := &policy.Prompt{Tokens: 1000, Previous: policy.Turn{Rank: 1, Tokens: 900}}
	if w := warmthOf(later, 0); w != evicted {
		t.Errorf("a later turn has warmth %d", w)
	}
}
