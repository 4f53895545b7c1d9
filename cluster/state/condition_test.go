package state

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestConditionIsFencedAndStartsAsReplaying(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.do(Command{Register: &Registration{Node: "a", Registration: catalog.Registration{
		Worker: "1", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://127.0.0.1:1", ReplayEndpoint: "tcp://127.0.0.1:2",
	}}}))
	want := func(when string, s catalog.Condition) catalog.Rank {
		t.Helper()
		w, _ := l.View().Catalog.Worker("1")
		if w.Ranks[0].Condition != s {
			t.Errorf("%s: %v, want %v", when, w.Ranks[0].Condition, s)
		}
		return w.Ranks[0]
	}
	id := source(l, "1")
	incarnation, epoch := want("registered", catalog.Replaying).Incarnation, l.View().Assignments[id].AssignmentEpoch
	set := func(incarnation uint64, s catalog.Condition) {
		ok(t, l.do(Command{Condition: &SetCondition{Worker: "1", Incarnation: incarnation, AssignmentEpoch: epoch, Condition: s}}))
	}
	set(incarnation, catalog.Current)
	want("caught up", catalog.Current)
	ok(t, l.do(Command{NewIncarnation: &NewIncarnation{Worker: "1", Incarnation: incarnation}}))
	set(incarnation, catalog.Current)
	incarnation = want("said of the earlier life", catalog.Replaying).Incarnation

	ok(t, l.do(Command{Reroute: &Reroute{Source: id, AssignmentEpoch: epoch, Node: "b"}}))
	ok(t, l.do(Command{Reroute: &Reroute{Source: id, AssignmentEpoch: epoch, Node: "a"}}))
	if a := l.View().Assignments[id]; a.Node != "b" || !a.Rerouted {
		t.Errorf("assignment %+v", a)
	}
	set(incarnation, catalog.Dead)
	want("said by the earlier ingest node", catalog.Replaying)
}

// Older members would not apply the condition, so it needs protocol 9.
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
	must(Command{Condition: &SetCondition{Worker: "101", Incarnation: w.Ranks[0].Incarnation, Condition: catalog.Current}})
	if joining(101) {
		t.Error("a current worker is joining")
	}
}
