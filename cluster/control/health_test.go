package control

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestTracker(t *testing.T) {
	start := time.Unix(1000, 0)
	r := roster.New(roster.Config{Grace: time.Minute, StartGrace: 10 * time.Second}, start)
	members := []state.Member{{Name: "a", ServerID: "1"}, {Name: "b", ServerID: "2"}, {Name: "me", ServerID: "0"}}
	peer := func(name, id string, alive bool) map[string]gossip.Peer {
		return map[string]gossip.Peer{id: {Meta: gossip.Meta{Name: name, ServerID: id}, Alive: alive}}
	}
	at := func(after time.Duration, peers map[string]gossip.Peer, a, b plan.Health) {
		t.Helper()
		r.Follow(start.Add(after), &state.View{Members: members}, sightings(members[2], peers))
		got := healthOf(r.Rights())
		if got["me"] != plan.Alive || got["a"] != a || got["b"] != b {
			t.Errorf("after %v: %v, want a %v, b %v", after, got, a, b)
		}
	}
	at(0, nil, plan.Alive, plan.Alive) // not discovered yet
	at(time.Second, peer("a", "1", true), plan.Alive, plan.Alive)
	at(2*time.Second, peer("a", "1", false), plan.Dead, plan.Alive) // a has been seen alive, so StartGrace no longer applies
	at(10*time.Second, peer("a", "1", false), plan.Dead, plan.Dead)
	at(30*time.Second, peer("b", "9", true), plan.Dead, plan.Dead) // another node under b's name
	at(60*time.Second, peer("b", "2", true), plan.Dead, plan.Alive)
	at(62*time.Second, nil, plan.Gone, plan.Dead)
	at(63*time.Second, peer("a", "1", true), plan.Alive, plan.Dead)
	at(121*time.Second, peer("a", "1", false), plan.Dead, plan.Dead)
	at(122*time.Second, nil, plan.Dead, plan.Gone)
	// A stuck member counts as dead although it is alive in gossip.
	members[0].Stuck = "its disk is full"
	at(123*time.Second, peer("a", "1", true), plan.Dead, plan.Gone)
	at(183*time.Second, peer("a", "1", true), plan.Gone, plan.Gone)
	members[0].Stuck = ""
	at(184*time.Second, peer("a", "1", true), plan.Alive, plan.Gone)
	r.Follow(start.Add(185*time.Second), &state.View{Members: members[2:]}, sightings(members[2], nil))
	if !r.AbsentSince("b").IsZero() {
		t.Error("a former member is not forgotten")
	}
}
