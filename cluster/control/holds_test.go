package control

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestEveryNodeExplainsADeficit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.close()
		w.cluster(1)
		for i := range 6 {
			w.register("n0", i+1) // without replay, and no node reports it as movable
		}
		w.settle()
		w.join("n1")
		w.settle()
		time.Sleep(2 * time.Second)
		for _, n := range w.running() {
			got, err := n.p().ctl.Deficits(t.Context())
			if err != nil || got["n0"].Cause != "" || got["n1"].Cause != "streams_fixed" {
				t.Errorf("at %s: %+v, %v", n.name, got, err)
			}
		}
	})
}

func TestReachingTheEnginesEndsTheDelay(t *testing.T) {
	r := newReliefRounds()
	if s := r.run(time.Minute, Intake{}, Intake{Unreachable: []uint64{1}}); !s.Unreachable["b"][1] {
		t.Errorf("the planner is not told: %+v", s)
	}
	r.movedAt = r.now
	r.delay = maxBalanceDelay
	if s := r.run(time.Second, Intake{}, Intake{}); s.Unreachable["b"][1] || !r.due(r.now, s) {
		t.Errorf("the hold outlives its cause: %+v", s)
	}
}

func TestStreamsMoveBetweenTwoStepsOfResyncs(t *testing.T) {
	r := newReliefRounds()
	r.view.Jobs = []state.Job{{ID: 1}}
	r.run(time.Minute, Intake{}, Intake{})
	r.planned(r.now, false, false)
	r.view.Jobs = nil
	if !r.due(r.now, r.after(0)) {
		t.Error("the next step would begin first")
	}
}

func TestOnlyAnUnresponsiveOwnerHoldsAllStreams(t *testing.T) {
	v := &state.View{Members: []state.Member{{Name: "new"}, {Name: "owner"}}, Owners: [][]state.Owner{{{Name: "owner"}}}}
	rights := map[string]roster.Rights{"new": {Unready: 2, Unresponsive: true}, "owner": {Unready: 1}}
	if got := unresponsiveOwner(v, rights); got != "" {
		t.Errorf("%s holds all streams", got)
	}
	rights["owner"] = rights["new"]
	if got := unresponsiveOwner(v, rights); got != "owner" {
		t.Errorf("got %q", got)
	}
}
