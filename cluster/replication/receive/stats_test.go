package receive

import "testing"

func TestStatsCountTheReplicasOfThisNodeAsReadable(t *testing.T) {
	x := newSummarized(30) // 10 replicas each of this node and two sessions
	x.links.lapsed = 0     // this node has no session
	if s := x.Stats(); s.Open != 30 || s.Readable != 30 {
		t.Errorf("%d open, %d readable, want 30", s.Open, s.Readable)
	}
	x.links.lapsed = 2
	if s := x.Stats(); s.Open != 30 || s.Readable != 20 {
		t.Errorf("with a lapsed session: %d open, %d readable, want 30 and 20", s.Open, s.Readable)
	}
}
