package queue

import (
	"testing"

	"github.com/kvcluster/kvcluster/router/routing/policy"
)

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
