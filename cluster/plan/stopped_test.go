package plan

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

func TestMovesWaitForStoppedOwners(t *testing.T) {
	scenario(t, 5, func(w *world) {
		for i := range 10 {
			w.register(100 + i)
		}
		w.settle()
		expect := func(when string, wantStreams, wantReplicas bool) {
			var streams, replicas bool
			for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
				streams = streams || c.Assign != nil
				if c.Begin != nil {
					replicas = replicas || slices.ContainsFunc(c.Begin.Moves, func(m state.Move) bool { return m.Partition == 0 })
				}
			}
			if streams != wantStreams || replicas != wantReplicas {
				t.Errorf("%s: streams move: %t; the partition gets replicas: %t", when, streams, replicas)
			}
		}
		first := w.s.View().Owners[0][0].Name
		second := w.s.View().Owners[0][1].Name
		w.health[first] = Dead
		w.health[second] = Dead
		expect("both owners have crashed", true, false)

		w.must(state.Command{RaiseProtocol: new(state.LatestProtocol), Boots: []uint64{1, 1, 1, 1, 1}})
		w.must(state.Command{Drain: &state.Drain{Member: first, Boot: 1}})
		w.must(state.Command{Drain: &state.Drain{Member: second, Boot: 1}})
		expect("both have shut down", false, false)
		w.health[first] = Gone
		expect("one may still return", false, false)
		w.health[second] = Gone
		expect("both are gone", true, true)
		w.join(second)
		expect("one has returned", true, true)
	})
}
