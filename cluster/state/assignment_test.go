package state

import (
	"testing"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// twoIngestNodes returns a log in which a owns partition 0, a and b ingest one source each, and a job is
// resyncing the partition to c. Only a has reported.
func twoIngestNodes(t *testing.T) (l *log, job uint64) {
	l = newLog("a", "b", "c")
	ok(t, l.begin(Move{Partition: 0, To: "a"}))
	ok(t, l.register("1", "a"))
	ok(t, l.register("2", "b"))
	job = ok(t, l.begin(Move{Partition: 0, To: "c"})).Job
	ok(t, l.report(job, "a"))
	return l, job
}

// A job waits for a dead ingest node until its sources are reassigned, and then for their new nodes.
func TestJobFollowsItsSources(t *testing.T) {
	l, job := twoIngestNodes(t)
	ok(t, l.register("3", "b"))
	ok(t, l.do(Command{Assign: &Assign{Source: source(l, "2"), Node: "a"}}))
	ok(t, l.report(job, "a"))
	if l.View().Ready(0, "c") {
		t.Fatal("committed while b still reads a source that it has not copied")
	}
	ok(t, l.do(Command{Assign: &Assign{Source: source(l, "3"), Node: "a"}}))
	if v := l.View(); v.Ready(0, "c") || v.Jobs[0].Waiting["b"] || !v.Jobs[0].Waiting["a"] {
		t.Fatalf("a has a new source, b none: jobs %+v", v.Jobs)
	}
	ok(t, l.report(job, "a"))
	if !l.View().Ready(0, "c") {
		t.Fatal("not committed although nobody is left to report")
	}
}

// A job stops waiting for an ingest node when that node's last worker is unregistered.
func TestJobForgetsUnregisteredSources(t *testing.T) {
	l, _ := twoIngestNodes(t)
	ok(t, l.do(Command{Unregister: &Unregister{catalog.Unregistration{Worker: "2", Model: "m"}}}))
	if !l.View().Ready(0, "c") {
		t.Errorf("jobs %+v", l.View().Jobs)
	}
}

// An unassigned source blocks a job, because a dropped owner may hold the only replica of its slots.
func TestJobWaitsForUnassignedSources(t *testing.T) {
	l, job := twoIngestNodes(t)
	ok(t, l.register("3", ""))
	ok(t, l.report(job, "b"))
	if l.View().Ready(0, "c") {
		t.Fatal("committed while nobody reads source 3")
	}
	ok(t, l.do(Command{Assign: &Assign{Source: source(l, "3"), Node: "c"}}))
	ok(t, l.report(job, "c"))
	if !l.View().Ready(0, "c") {
		t.Errorf("jobs %+v", l.View().Jobs)
	}
}

// A source whose engines connect to its ingest node stays there, even on a dead node, until the node is
// removed. Excuse lets a job commit without that node.
func TestBoundSourceStays(t *testing.T) {
	l, job := twoIngestNodes(t)
	ok(t, l.do(Command{Register: &Registration{Node: "b", Registration: catalog.Registration{
		Worker: "9", Group: catalog.GroupKey{Model: "m", RoutingGroup: "default"}, BlockSize: 16, Endpoint: "tcp://*:5557"}}}))
	bound := source(l, "9")
	refused(t, l.do(Command{Assign: &Assign{Source: bound, Node: "a"}}), ErrRefused, "stays there until")
	refused(t, l.do(Command{Excuse: &Excuse{Job: 999, Node: "b"}}), ErrUnknown, "change 999")
	ok(t, l.do(Command{Excuse: &Excuse{Job: job, Node: "b"}}))
	if !l.View().Ready(0, "c") {
		t.Fatalf("jobs %+v", l.View().Jobs)
	}
	b := "b"
	ok(t, l.do(Command{Remove: &b}))
	ok(t, l.do(Command{Assign: &Assign{Source: bound, Node: "a"}}))
	if a := l.View().Assignments[bound]; a.Node != "a" {
		t.Errorf("assigned to %+v", a)
	}
}

func TestLastActiveMemberStays(t *testing.T) {
	l := newLog("a", "b")
	a, b := "a", "b"
	ok(t, l.begin(Move{Partition: 0, To: "a"}))
	ok(t, l.register("1", "a"))
	ok(t, l.begin(Move{Partition: 0, To: "b"}))
	ok(t, l.do(Command{Leave: &b}))
	if len(l.View().Jobs) != 0 {
		t.Errorf("a member that leaves is still being filled: %+v", l.View().Jobs)
	}
	refused(t, l.begin(Move{Partition: 0, To: "b"}), ErrRefused, "b is leaving")
	refused(t, l.do(Command{Leave: &a}), ErrRefused, "last member that stays")
	refused(t, l.do(Command{Remove: &a}), ErrRefused, "last member that stays")
	ok(t, l.do(Command{Remove: &b}))
}

// The list of removals holds at most maxRemovals entries.
func TestRemovalsAreBounded(t *testing.T) {
	l := newLog("a", "b")
	b := "b"
	for boot := range uint64(maxRemovals + 10) {
		ok(t, l.do(Command{Remove: &b}))
		ok(t, l.introduce("b", boot+2))
	}
	if n := len(l.View().Removed); n != 0 { // a new process on the same data directory clears the older removals
		t.Errorf("%d removals remembered", n)
	}
	for n := range maxRemovals + 10 {
		name := string(rune('A'+n%26)) + string(rune('A'+n/26%26)) + string(rune('A'+n/676))
		ok(t, l.introduce(name, 1))
		ok(t, l.do(Command{Remove: &name}))
	}
	if n := len(l.View().Removed); n != maxRemovals {
		t.Errorf("%d removals remembered, want %d", n, maxRemovals)
	}
}

// CaughtUp and NewIncarnation apply only in the proposer's assignment epoch. A partitioned ingest node may propose them
// late, while another node continues the incarnation.
func TestFormerIngestNodeChangesNothing(t *testing.T) {
	l := newLog("a", "b")
	ok(t, l.register("1", "a"))
	id := source(l, "1")
	rank := func() catalog.Rank {
		w, _ := l.View().Catalog.Worker("1")
		return w.Ranks[0]
	}
	incarnation, former := rank().Incarnation, l.View().Assignments[id].AssignmentEpoch
	ok(t, l.do(Command{Assign: &Assign{Source: id, Node: "b"}}))
	present := l.View().Assignments[id].AssignmentEpoch
	for _, c := range []struct {
		epoch           uint64
		caughtUp, ended bool
	}{{former, false, false}, {present, true, true}} {
		ok(t, l.do(Command{CaughtUp: &CaughtUp{Worker: "1", Incarnation: incarnation, AssignmentEpoch: c.epoch}}))
		if got := !rank().CatchingUp; got != c.caughtUp {
			t.Errorf("tenure %d of %d says that it is whole: %v, want %v", c.epoch, present, got, c.caughtUp)
		}
		ok(t, l.do(Command{NewIncarnation: &NewIncarnation{Worker: "1", Incarnation: incarnation, AssignmentEpoch: c.epoch}}))
		if got := rank().Incarnation != incarnation; got != c.ended {
			t.Errorf("tenure %d of %d ends the life: %v, want %v", c.epoch, present, got, c.ended)
		}
	}
}
