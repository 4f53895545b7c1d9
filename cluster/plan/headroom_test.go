package plan

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/internal/roster"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer/budget"
)

const indexBytes, ingestBytes = 20, 15 // per block

// fleets have the same number of blocks.
var fleets = map[string]ByStripe{"one system prompt": perStripe(0, 32_000), "no hot prompt": perStripe(1000)}

// memoryWorld gives each member a budget, and fails if a planned move overfills its target.
type memoryWorld struct {
	*world
	held    ByStripe
	budgets map[string]uint64
}

// newMemoryWorld returns a balanced cluster whose members have the given fill.
func newMemoryWorld(t *testing.T, nodes int, held ByStripe, utilization float64) *memoryWorld {
	w := &memoryWorld{stripedWorld(t, nodes), held, map[string]uint64{}}
	w.loads = NewLoads(stripedPartitions, held, nil, 0)
	w.weights = w.loads.Weights()
	w.settle()
	for i := range 8 {
		w.budgets[fmt.Sprint("n", i)] = uint64(held.total() * float64(min(2, nodes)*indexBytes+ingestBytes) / float64(nodes) / utilization * 8 / 7)
	}
	return w
}

// memory counts the replicas that a member is receiving, too.
func (w *memoryWorld) memory(name string) (m Memory) {
	v := w.s.View()
	for p, stripes := range w.held {
		for s := range v.Received(p, name).All() {
			m.Blocks += stripes[s]
		}
	}
	streams := 0
	for _, a := range v.Assignments {
		if a.Node == name {
			streams++
		}
	}
	m.Usage = budget.Usage{Budget: w.budgets[name]}.With(int64(m.Blocks*indexBytes), int64(ingestBytes*int(w.loads.total)*streams/len(v.Assignments)))
	return m
}

func (w *memoryWorld) input() Input {
	reports := map[string]Memory{}
	for _, m := range w.s.View().Members {
		if w.health[m.Name] == Alive {
			reports[m.Name] = w.memory(m.Name)
		}
	}
	return Input{View: w.s.View(), Health: w.health, Weights: w.weights, Loads: w.loads, MaxRebalanced: 12, Headroom: NewHeadroom(w.s.View(), w.held, 0, reports, nil)}
}

// rest plans until nothing moves. It measures again only when a plan is empty, as if the moves were very fast.
func (w *memoryWorld) rest() {
	in := w.input()
	for range 200 {
		in.View = w.s.View()
		cmds := Next(in)
		if len(cmds) == 0 {
			if in.Headroom.view == in.View {
				return
			}
			in = w.input()
		}
		served := w.served()
		for _, c := range cmds {
			w.apply(c)
		}
		for _, j := range w.s.View().Jobs {
			for node := range j.Waiting {
				w.do(state.Command{Report: &state.Report{Job: j.ID, Node: node, Version: w.s.View().Versions[node], Boots: j.Boots}})
			}
		}
		if len(w.served()) < len(served) {
			w.t.Fatalf("a partition is no longer served: %v", w.s.View().Owners)
		}
	}
	w.t.Fatal("planning does not come to an end")
}

func (w *memoryWorld) apply(c state.Command) {
	before, limits := w.s.View(), map[string]float64{}
	w.must(c)
	if c.Assign != nil {
		if from, _ := before.Member(before.Assignments[c.Assign.Source].Node); w.health[from.Name] == Alive && !from.Draining {
			limits[c.Assign.Node] = budget.FullUtilization
		}
	}
	for i := 0; c.Begin != nil && i < len(c.Begin.Moves); i++ {
		if m := c.Begin.Moves[i]; w.loads.of(m.Partition, m.Stripes()&^before.Owned(m.Partition, m.To)) > 0 {
			limits[m.To] = budget.TightUtilization
		}
	}
	for name, limit := range limits {
		if utilization := w.memory(name).Usage.Utilization(); utilization > limit+1e-3 {
			w.t.Fatalf("%s is filled to %.3f by %+v%+v", name, utilization, c.Assign, c.Begin)
		}
	}
}

func (w *memoryWorld) expect(when string, replicas int, utilization float64) {
	w.rest()
	v, fewest := w.s.View(), 2
	for p := range uint32(stripedPartitions) {
		fewest = min(fewest, v.ReadyReplicas(p, func(name string) bool { return w.health[name] == Alive }))
	}
	in := w.input()
	if missing, _ := Shortfalls(in); fewest != replicas || in.Headroom.Utilization() > utilization || (missing > 0) != (replicas < 2) {
		w.t.Fatalf("%s: %d replicas, a fill of %.2f, and %d bytes missing", when, fewest, in.Headroom.Utilization(), missing)
	}
}

func eachFleet(t *testing.T, nodes int, utilization float64, fn func(*memoryWorld)) {
	for name, held := range fleets {
		t.Run(name, func(t *testing.T) { fn(newMemoryWorld(t, nodes, held, utilization)) })
	}
}

func TestRepairWaitsForHeadroom(t *testing.T) {
	eachFleet(t, 3, 0.7, func(w *memoryWorld) {
		if now, without := Shortfalls(w.input()); now > 0 || len(without) != 3 {
			w.t.Fatalf("before the death, %d bytes are missing, and without a member %v", now, without)
		}
		w.health["n1"] = Gone
		w.expect("after the death", 1, 0.9)
		w.join("n1")
		w.join("n3")
		w.expect("after the joins", 2, 0.65)
		if _, without := Shortfalls(w.input()); len(without) > 0 {
			w.t.Fatalf("four members have no spare room: %v", without)
		}
	})
}

func TestJoinsRelieveAFullMember(t *testing.T) {
	eachFleet(t, 1, 1.3, func(w *memoryWorld) {
		for _, name := range []string{"n1", "n2", "n3"} {
			w.join(name)
		}
		w.expect("after the joins", 2, 0.6)
	})
}

func TestWorkLeavesASmallBudget(t *testing.T) {
	eachFleet(t, 4, 0.4, func(w *memoryWorld) {
		w.budgets["n2"] /= 5
		w.expect("with a fifth of the budget", 2, budget.TightUtilization)
	})
}

func TestLeaveKeepsWhatFitsNowhere(t *testing.T) {
	eachFleet(t, 1, 0.7, func(w *memoryWorld) {
		w.budgets["n1"] /= 4
		w.join("n1")
		w.must(state.Command{Leave: new("n0")})
		w.expect("beside a small member", 1, budget.FullUtilization)
		if StreamsFit(w.input(), "n0") {
			w.t.Fatal("the remaining streams are said to fit")
		}
		w.join("n2")
		w.rest()
		if _, stays := w.s.View().Member("n0"); stays {
			w.t.Fatal("n0 does not leave although there is room")
		}
	})
}

func TestRepairWaitsForAMeasurementButNotForABudget(t *testing.T) {
	eachFleet(t, 3, 0.7, func(w *memoryWorld) {
		w.health["n1"] = Gone
		in := w.input()
		in.Headroom = &Headroom{}
		for _, c := range Next(in) {
			if c.Begin != nil {
				w.t.Fatalf("without a measurement: %+v", c.Begin)
			}
		}
		clear(w.budgets)
		w.expect("without budgets", 2, 0)
	})
}

func TestNoMoveOverfillsItsTarget(t *testing.T) {
	for seed := range 24 {
		r := rand.New(rand.NewPCG(uint64(seed), 1))
		t.Log("seed", seed)
		held := []ByStripe{perStripe(0, 32_000), perStripe(1000), perStripe(300, 9000, 14_000)}[seed%3]
		nodes := 3 + r.IntN(3)
		w := newMemoryWorld(t, nodes, held, 0.4+r.Float64()/2)
		w.budgets["n0"] = w.budgets["n0"] * (1 + r.Uint64N(8)) / 4
		w.rest()
		switch seed % 4 {
		case 0:
			w.health["n1"] = Gone
		case 1:
			w.must(state.Command{Leave: new("n1")})
		case 2:
			w.must(state.Command{Drain: &state.Drain{Member: "n1", Boot: 1}})
			w.must(state.Command{Drain: &state.Drain{Member: "n2", Boot: 1}})
		case 3:
			w.must(state.Command{RaiseProtocol: new(state.LowestProtocol), Boots: []uint64{1, 1, 1, 1, 1}[:nodes]})
			w.must(state.Command{Quarantine: &state.SetQuarantine{Member: "n1", Boot: 1, To: state.Quarantine{Cause: "cpu"}}})
		}
		w.rest()
		w.budgets["n7"] /= 1 + r.Uint64N(4)
		w.join("n7")
		w.rest()
	}
}

func TestDroppedReplicaTakesMemoryUntilItIsFreed(t *testing.T) {
	w := newMemoryWorld(t, 3, perStripe(1000), 0.7)
	in := w.input()
	name := in.View.Owners[0][0].Name
	before, free := w.memory(name), newPlanner(in).memory.free(name, repairUtilization)
	in.View = new(*in.View)
	in.View.Owners = append([][]state.Owner{in.View.Owners[0][1:]}, in.View.Owners[1:]...)
	before.Former = uint64(w.loads.partitions[0])
	for _, in.Headroom = range []*Headroom{in.Headroom, NewHeadroom(in.View, w.held, 0, map[string]Memory{name: before}, in.Headroom)} {
		if got := newPlanner(in).memory.free(name, repairUtilization); got != free {
			t.Errorf("room for %.0f blocks, and %.0f before the drop", got, free)
		}
	}
}

func TestUnaskedMemberKeepsItsDroppedReplicas(t *testing.T) {
	for name, c := range map[string]struct {
		skipped, restarted bool // at the second of two measurements without its report; the first skips it
		freed              bool
	}{
		"skipped":       {skipped: true},
		"restarted":     {skipped: true, restarted: true, freed: true},
		"failed report": {freed: true},
	} {
		w := newMemoryWorld(t, 3, perStripe(1000), 0.7)
		in := w.input()
		member := in.View.Owners[0][0].Name
		want := newPlanner(in).memory.free(member, repairUtilization)
		if c.freed {
			want += w.loads.partitions[0]
		}
		in.View = new(*in.View)
		in.View.Owners = append([][]state.Owner{in.View.Owners[0][1:]}, in.View.Owners[1:]...)
		skipped := map[string]Memory{member: {Skipped: true}}
		in.Headroom = NewHeadroom(in.View, perStripe(1000, 0), 0, skipped, in.Headroom) // the partition's new owner is still empty
		v := new(*in.View)
		v.Members = slices.Clone(v.Members)
		if c.restarted {
			v.Members[slices.IndexFunc(v.Members, func(m state.Member) bool { return m.Name == member })].Boot++
		}
		if !c.skipped {
			skipped = nil
		}
		in.Headroom = NewHeadroom(v, w.held, 0, skipped, in.Headroom)
		if got := newPlanner(in).memory.free(member, repairUtilization); got != want {
			t.Errorf("%s: room for %.0f blocks, want %.0f", name, got, want)
		}
	}
}

func TestSidelinedMemberKeepsOnlyLastReplicas(t *testing.T) {
	v := stripedWorld(t, 5).s.View()
	sidelined, quarantined := v.Owners[0][0].Name, v.Owners[0][1].Name
	in := Input{View: v, Rights: map[string]roster.Rights{}}
	for _, m := range v.Members {
		in.Rights[m.Name] = roster.RightsOf(m, map[string]roster.States{sidelined: roster.Sidelined, quarantined: roster.Quarantined}[m.Name])
	}
	dropped := map[uint32]bool{}
	for _, c := range Next(in) {
		for i := 0; c.Begin != nil && i < len(c.Begin.Moves); i++ {
			dropped[c.Begin.Moves[i].Partition] = c.Begin.Moves[i].Drop == sidelined
		}
	}
	for p := range uint32(stripedPartitions) {
		if dropped[p] != (v.Ready(p, sidelined) && !v.Ready(p, quarantined)) {
			t.Errorf("partition %d of %v: dropped from %s: %t", p, v.Owners[p], sidelined, dropped[p])
		}
	}
}

// A new leader has no earlier size for a partition whose owners are all away.
func TestRepairWaitsForTheSizeOfItsPartition(t *testing.T) {
	w := newMemoryWorld(t, 3, fleets["no hot prompt"], 0.7)
	w.health["n0"] = Gone
	w.health["n1"] = Dead
	in := w.input()
	measured := ByStripe{}
	for p, stripes := range w.held {
		if in.View.Owned(p, "n2") != 0 {
			measured[p] = stripes
		}
	}
	in.Headroom = NewHeadroom(in.View, measured, 0, map[string]Memory{"n2": w.memory("n2")}, nil)
	repairs := func() bool {
		return slices.ContainsFunc(Next(in), func(c state.Command) bool { return c.Begin != nil })
	}
	if repairs() {
		t.Error("partitions of unknown size are placed")
	}
	w.health["n1"] = Gone
	if !repairs() {
		t.Error("partitions whose owners are all gone get no new ones")
	}
}

// An owner that seems dead may only be cut off from the leader. When it resumes, a new replica gets all of its blocks.
func TestPartitionKeepsItsSizeWhileAnOwnerMayResume(t *testing.T) {
	for name, loseOtherOwner := range map[string]func(*memoryWorld){
		"its last owner leaves":   func(w *memoryWorld) { w.must(state.Command{Leave: new("n0")}) },
		"its other owner is gone": func(*memoryWorld) {},
	} {
		w := newMemoryWorld(t, 2, fleets["no hot prompt"], 0.7)
		w.budgets["n2"] /= 4
		w.join("n2")
		w.rest()
		loseOtherOwner(w)
		before := w.input().Headroom
		w.health["n0"] = Dead
		w.health["n1"] = Gone
		in := w.input()
		in.Headroom = NewHeadroom(in.View, w.held, 0, map[string]Memory{"n2": w.memory("n2")}, before)
		for _, c := range Next(in) {
			if c.Begin != nil {
				w.apply(c) // fails if the move overfills its target
			}
		}
		w.health["n0"] = Gone
		in.View = w.s.View()
		if !slices.ContainsFunc(Next(in), func(c state.Command) bool { return c.Begin != nil }) {
			t.Errorf("%s: partitions whose owners are all gone get no new ones", name)
		}
	}
}

// A new leader has only the report of an owner that may lack workers.
func TestMoveWaitsForAnOwnerThatIsInSync(t *testing.T) {
	type leader struct {
		*memoryWorld
		measure func(outOfSync bool, members ...string)
	}
	for name, end := range map[string]func(leader){
		"it gets in sync":         func(l leader) { l.measure(false, "n0", "n2") },
		"it was in sync once":     func(l leader) { l.measure(false, "n0", "n2"); l.measure(true, "n0", "n2") },
		"the other owner reports": func(l leader) { l.measure(true, "n0", "n1", "n2") },
		"the other owner is gone": func(l leader) { l.health["n1"] = Gone },
		"it never gets in sync": func(l leader) {
			for range maxAwaitedReports {
				l.measure(true, "n0", "n2")
			}
		},
	} {
		w := newMemoryWorld(t, 3, fleets["no hot prompt"], 0.7)
		w.health["n1"] = Dead
		var headroom *Headroom
		l := leader{w, func(outOfSync bool, members ...string) {
			reports := map[string]Memory{}
			for _, m := range members {
				report := w.memory(m)
				report.OutOfSync = outOfSync
				reports[m] = report
			}
			headroom = NewHeadroom(w.s.View(), w.held, 0, reports, headroom)
		}}
		awaited := func() (units int) {
			in := w.input()
			in.Headroom = headroom
			p := newPlanner(in)
			for _, u := range p.units {
				if p.awaitsSize(u) {
					units++
				}
			}
			return units
		}
		l.measure(true, "n0", "n2")
		if awaited() == 0 {
			t.Errorf("%s: partitions may move although their sizes may be too low", name)
		}
		end(l)
		if n := awaited(); n > 0 {
			t.Errorf("%s: %d partitions still wait", name, n)
		}
	}
}
