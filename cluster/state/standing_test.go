package state

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestStandingIsFencedAndStartsAsReplaying(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.do(Command{Register: &Registration{Node: "a", Registration: catalog.Registration{
		Instance: "1", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://127.0.0.1:1", ReplayEndpoint: "tcp://127.0.0.1:2",
	}}}))
	want := func(when string, s catalog.Standing) catalog.Rank {
		t.Helper()
		w, _ := l.View().Catalog.Worker("1")
		if w.Ranks[0].Standing != s {
			t.Errorf("%s: %v, want %v", when, w.Ranks[0].Standing, s)
		}
		return w.Ranks[0]
	}
	id := source(l, "1")
	incarnation, epoch := want("registered", catalog.Replaying).Life, l.View().Assignments[id].Tenure
	set := func(incarnation uint64, s catalog.Standing) {
		ok(t, l.do(Command{Standing: &SetStanding{Instance: "1", Life: incarnation, Tenure: epoch, Standing: s}}))
	}
	set(incarnation, catalog.Current)
	want("caught up", catalog.Current)
	ok(t, l.do(Command{NewLife: &NewLife{Instance: "1", Life: incarnation}}))
	set(incarnation, catalog.Current)
	incarnation = want("said of the earlier life", catalog.Replaying).Life

	ok(t, l.do(Command{Reroute: &Reroute{Source: id, Tenure: epoch, Node: "b"}}))
	ok(t, l.do(Command{Reroute: &Reroute{Source: id, Tenure: epoch, Node: "a"}}))
	if a := l.View().Assignments[id]; a.Node != "b" || !a.Rerouted {
		t.Errorf("assignment %+v", a)
	}
	set(incarnation, catalog.Dead)
	want("said by the earlier ingest node", catalog.Replaying)
}

// Older members would not apply the standing, so it needs protocol 9.
func TestWorkerWithoutReplayJoinsUntilItIsCurrent(t *testing.T) {
	s, apply := stripeLog(t)
	joining := func(n int) bool {
		w, _ := s.View().Catalog.Worker(fmt.Sprint(n))
		return s.View().Catalog.Joining(w.Group.ID, w.Ranks[0].Slot)
	}
	must := func(c Command) {
		t.Helper()
		if err := apply(c); err != nil {
			t.Fatal(err)
		}
	}
	unassigned := func(n int) Command {
		c := registerWorker(n, true)
		c.Register.Node = ""
		return c
	}
	must(unassigned(100))
	must(Command{RaiseProtocol: new(Protocol9), Boots: []uint64{1, 1, 1}})
	must(unassigned(101))
	must(registerWorker(102, true))
	if got := fmt.Sprint(joining(100), joining(101), joining(102)); got != "false true false" {
		t.Errorf("joining before protocol 9, unassigned, assigned: %s", got)
	}
	w, _ := s.View().Catalog.Worker("101")
	must(Command{Standing: &SetStanding{Instance: "101", Life: w.Ranks[0].Life, Standing: catalog.Current}})
	if joining(101) {
		t.Error("a current worker is joining")
	}
}
