package control

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/plan"
	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestOnlyLiveNodesHandOver(t *testing.T) {
	health := map[string]plan.Health{"live": plan.Alive, "dead": plan.Dead}
	v := &state.View{Protocol: state.Protocol8, Assignments: map[uint64]state.Assignment{0: {Node: "dead"}}}
	var cmds []state.Command
	for source := range uint64(2 * maxHandovers) {
		if source > 1 { // source 1 has no ingest node
			v.Assignments[source] = state.Assignment{Node: "live"}
		}
		cmds = append(cmds, state.Command{Assign: &state.Assign{Source: source, Node: "next"}})
	}
	got := offerInstead(v, health, cmds)
	if len(got) != 2+maxHandovers {
		t.Fatalf("%d commands, want two failovers and %d offers", len(got), maxHandovers)
	}
	for i, c := range got {
		if (c.Handover != nil) != (i > 1) {
			t.Errorf("source %d: %+v", i, c)
		}
	}
	v.Protocol = state.Protocol7
	for _, c := range offerInstead(v, health, cmds) {
		if c.Assign == nil {
			t.Fatalf("protocol 7 does not have %+v", c)
		}
	}
}

func TestOverdueHandovers(t *testing.T) {
	health := map[string]plan.Health{"a": plan.Alive, "b": plan.Alive, "c": plan.Dead}
	v := &state.View{Assignments: map[uint64]state.Assignment{1: {Node: "a", Handover: state.Handover{ID: 7, To: "b"}}}}
	var clock handoverClock
	start := time.Now()
	if got := clock.overdue(start, v, health); len(got) > 0 {
		t.Errorf("a new handover is ended: %+v", got[0].Handover)
	}
	v.Assignments[2] = state.Assignment{Node: "a", Handover: state.Handover{ID: 8, To: "c"}}
	got := clock.overdue(start.Add(handoverTimeout), v, health)
	if len(got) != 2 || got[0].Handover.Step != state.HandoverForce || got[1].Handover.Step != state.HandoverCancel {
		t.Errorf("want a forced and a cancelled handover, got %+v", got)
	}
}
