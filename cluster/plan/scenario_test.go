package plan

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// scenario calls run on a settled world with two replicas, three workers and the given number of members.
func scenario(t *testing.T, members int, run func(w *world)) {
	t.Helper()
	w := newWorld(t, 8, 2)
	for n := range members {
		w.join(fmt.Sprint("n", n))
		w.settle()
	}
	for n := range 3 {
		w.register(10 * (n + 1))
	}
	w.settle()
	w.check()
	run(w)
}

// replicasAt counts the partitions that a member owns, and those for which it is ready.
func (w *world) replicasAt(name string) (owned, ready int) {
	v := w.s.View()
	for part, owners := range v.Owners {
		for _, o := range owners {
			if o.Name == name {
				owned++
			}
		}
		if v.Ready(uint32(part), name) {
			ready++
		}
	}
	return owned, ready
}

// With a replication factor of two, each partition has min(2, members) replicas.
func TestTwoReplicas(t *testing.T) {
	for _, members := range []int{1, 2, 3, 5} {
		scenario(t, members, func(w *world) {
			replicas := 0
			for n := range members {
				owned, ready := w.replicasAt(fmt.Sprint("n", n))
				if owned != ready || owned == 0 {
					w.t.Fatalf("%d members: n%d owns %d partitions and is ready for %d", members, n, owned, ready)
				}
				replicas += owned
			}
			if want := 8 * min(2, members); replicas != want {
				w.t.Fatalf("%d members: %d copies, want %d", members, replicas, want)
			}
		})
	}
}

// A dead owner keeps its replicas during the grace period. They move to other members once it is Gone.
func TestReplicasMoveAfterGracePeriod(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.health["n1"] = Dead
		w.settle()
		if owned, _ := w.replicasAt("n1"); owned == 0 || len(w.s.View().Jobs) != 0 {
			w.t.Fatalf("within the grace period: n1 owns %d, jobs %+v", owned, w.s.View().Jobs)
		}
		w.health["n1"] = Gone
		w.settle()
		w.check()
		if owned, _ := w.replicasAt("n1"); owned != 0 {
			w.t.Fatalf("n1 still owns %d partitions", owned)
		}
	})
}

// A restarted owner is resynced in place.
func TestRestartedOwnerIsResyncedInPlace(t *testing.T) {
	scenario(t, 3, func(w *world) {
		before, _ := w.replicasAt("n1")
		w.health["n1"] = Dead
		w.settle()
		w.join("n1")
		if _, ready := w.replicasAt("n1"); ready != 0 {
			w.t.Fatalf("ready for %d partitions with an empty index", ready)
		}
		for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
			if c.Begin != nil && (c.Begin.Moves[0].To != "n1" || c.Begin.Moves[0].Drop != "") {
				w.t.Fatalf("planned %+v", c.Begin.Moves)
			}
		}
		w.settle()
		w.check()
		if owned, ready := w.replicasAt("n1"); owned != before || ready != before {
			w.t.Fatalf("owned %d before, now owns %d and is ready for %d", before, owned, ready)
		}
	})
}

// The Remove that completes a leave targets the process that left. A late or repeated one does not affect a
// member that has rejoined.
func TestLateRemovalSparesRejoinedMember(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.must(state.Command{Leave: new("n0")})
		var last []state.Command
		for leaves := true; leaves; _, leaves = w.s.View().Member("n0") {
			last = Next(Input{View: w.s.View(), Health: w.health, MaxMoves: maxMoves})
			for _, c := range last {
				w.must(c)
			}
			for _, j := range w.s.View().Jobs {
				for node := range j.Waiting {
					w.do(state.Command{Report: &state.Report{Job: j.ID, Node: node, Version: w.s.View().Versions[node], Boots: j.Boots}})
				}
			}
		}
		w.join("n0")
		for _, c := range last {
			w.do(c) // with a new command ID, as from another leader
		}
		if _, still := w.s.View().Member("n0"); !still {
			t.Fatal("n0 left, came back and was removed again")
		}
	})
}

func TestLeaveDrains(t *testing.T) {
	for _, members := range []int{2, 3, 5} {
		scenario(t, members, func(w *world) {
			w.must(state.Command{Leave: new("n0")})
			w.settle()
			if _, still := w.s.View().Member("n0"); still {
				w.t.Fatalf("n0 is still a member of %d", members)
			}
			w.check()
		})
	}
}

// The job of a target that dies is aborted immediately. The jobs of other targets continue.
func TestDeadTargetCostsOthersNothing(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.join("n3")
		w.join("n4")
		for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
			w.must(c)
		}
		jobs := w.s.View().Jobs
		if len(jobs) != 2 {
			w.t.Fatalf("jobs %+v", jobs)
		}
		w.health["n3"] = Dead
		for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
			w.must(c)
		}
		for _, j := range w.s.View().Jobs {
			if j.Moves[0].To == "n3" {
				w.t.Fatalf("still being filled although dead: %+v", j)
			}
		}
		if left := w.s.View().Jobs; len(left) == 0 || left[0].ID != jobs[1].ID && left[0].ID != jobs[0].ID {
			w.t.Fatalf("the job of n4 did not survive: %+v", left)
		}
	})
}

// A surplus owner is not dropped while a wanted owner is unreadable.
func TestNoDropWhileWantedOwnersAreDead(t *testing.T) {
	scenario(t, 2, func(w *world) {
		for part := range uint32(8) { // make n2 an additional owner of every partition
			if part == 0 {
				w.join("n2")
			}
			w.must(state.Command{Begin: &state.Begin{Moves: []state.Move{{Partition: part, To: "n2"}}}})
		}
		for _, j := range w.s.View().Jobs {
			for node := range j.Waiting {
				w.do(state.Command{Report: &state.Report{Job: j.ID, Node: node, Version: w.s.View().Versions[node], Boots: j.Boots}})
			}
		}
		w.health["n0"], w.health["n1"] = Dead, Dead
		w.settle() // checks that what is served stays served
		if owned, ready := w.replicasAt("n2"); owned != 8 || ready != 8 {
			w.t.Fatalf("n2 owns %d partitions and is ready for %d, alone alive", owned, ready)
		}
	})
}

// While a dead node with bound sources may return, missing replicas are created but none is dropped, because
// the node can only continue from existing replicas. Once it is Gone, planning stops waiting for it.
func TestGoneNodeWithBoundSources(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.bind(900, "n1")
		w.settle()
		before := w.s.View().Owners
		w.join("n3")
		for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
			w.must(c) // starts the moves that replace other owners with n3
		}
		w.health["n1"] = Dead
		w.join("n0")
		w.settle()
		if _, ready := w.replicasAt("n0"); ready == 0 {
			w.t.Fatal("n0 restarted and is not filled")
		}
		after := w.s.View().Owners
		for part, owners := range before {
			for _, o := range owners {
				if !slices.ContainsFunc(after[part], func(a state.Owner) bool { return a.Name == o.Name }) {
					w.t.Fatalf("partition %d was taken from %s", part, o.Name)
				}
			}
		}
		for part := range after {
			alive := 0
			for _, o := range after[part] {
				if w.health[o.Name] == Alive {
					alive++
				}
			}
			if alive > 2 {
				w.t.Fatalf("partition %d got a copy too many: %v", part, after[part])
			}
		}
		w.health["n1"] = Gone
		w.settle()
		w.check()
	})
}

// Under Hold, only missing replicas are created.
func TestHold(t *testing.T) {
	scenario(t, 3, func(w *world) {
		w.join("n3")
		if cmds := Next(Input{View: w.s.View(), Health: w.health, Hold: true}); len(cmds) != 0 {
			w.t.Fatalf("planned %+v", cmds)
		}
		w.health["n1"] = Gone
		cmds := Next(Input{View: w.s.View(), Health: w.health, Hold: true})
		begins := 0
		for _, c := range cmds {
			if c.Begin != nil {
				begins++
			}
		}
		if begins == 0 {
			w.t.Fatalf("missing copies are held back: %+v", cmds)
		}
	})
}

// Sources are gradually rebalanced to new members, but only if their engine supports replay.
func TestSourcesAreRebalanced(t *testing.T) {
	w := newWorld(t, 8, 1)
	w.join("n0")
	w.settle()
	w.bind(5000, "n0")
	w.do(state.Command{Register: &state.Registration{Registration: catalog.Registration{ // a worker without replay
		Worker: "6000", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://127.0.0.1:1"}}})
	for n := range 79 {
		w.register(10 * (n + 1))
	}
	for _, c := range Next(Input{View: w.s.View(), Health: w.health}) {
		w.must(c)
	}
	for n := range 3 {
		w.join(fmt.Sprint("n", n+1))
	}
	if n := len(Next(Input{View: w.s.View(), Health: w.health, MaxRebalanced: 4, Hold: true})); n != 0 {
		t.Fatalf("%d commands on hold", n)
	}
	w.settle()
	count := map[string]int{}
	for _, a := range w.s.View().Assignments {
		count[a.Node]++
	}
	for n := range 4 {
		if c := count[fmt.Sprint("n", n)]; c > 26 || c == 0 { // ceil(81 / 4 x 1.25)
			t.Fatalf("sources by reader: %v", count)
		}
	}
	for _, s := range w.s.View().Catalog.Sources() {
		if node := w.s.View().Assignments[s.ID].Node; s.ReplayEndpoint == "" && node != "n0" {
			t.Fatalf("source %d of %s went to %s without a replay", s.ID, s.Endpoint, node)
		}
	}
	w.check()
}

func TestStreamsGoToReadyMembers(t *testing.T) {
	const sources = 24
	drain := func(w *world) { w.must(state.Command{Drain: &state.Drain{Member: "a", Boot: 1}}) }
	kill := func(w *world) { w.health["a"] = Dead }
	join := func(w *world) {
		w.join("d")
		w.join("e")
	}
	register := func(w *world) {
		for i := range sources {
			w.register(1000 + 2*i)
		}
	}
	for name, c := range map[string]struct {
		event   func(*world)
		unready map[string]int
		want    string // the members that get streams
	}{
		"failover":                {kill, nil, "bc"},
		"failover, one unready":   {kill, map[string]int{"b": 1}, "c"},
		"failover, none ready":    {kill, map[string]int{"b": 1, "c": 1}, "bc"},
		"failover, one starting":  {kill, map[string]int{"b": 1, "c": 4}, "b"},
		"drain":                   {drain, map[string]int{"c": 1}, "b"},
		"rebalancing":             {join, nil, "de"},
		"rebalancing, none ready": {join, map[string]int{"d": 1, "e": 1}, ""},
		"new sources":             {register, map[string]int{"b": 3}, "abc"},
	} {
		w := newWorld(t, 4, 2)
		for _, m := range []string{"a", "b", "c"} {
			w.join(m)
		}
		for i := range 4 * sources {
			w.register(2 + 2*i)
		}
		w.settle()
		c.event(w)
		var got []string
		for _, cmd := range Next(Input{View: w.s.View(), Health: w.health, Unready: c.unready, MaxRebalanced: sources}) {
			if cmd.Assign != nil {
				got = append(got, cmd.Assign.Node)
			}
		}
		slices.Sort(got)
		if got := strings.Join(slices.Compact(got), ""); got != c.want {
			t.Errorf("%s: streams go to %q, want %q", name, got, c.want)
		}
	}
}
