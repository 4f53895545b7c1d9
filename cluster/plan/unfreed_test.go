package plan

import (
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
)

// stuckWorld has a stuck member n1. Each of its measurements builds on the previous one, as the leader's do.
type stuckWorld struct {
	*memoryWorld
	headroom *Headroom
}

func newStuckWorld(t *testing.T) *stuckWorld {
	w := &stuckWorld{memoryWorld: newMemoryWorld(t, 3, perStripe(1000), 0.7)}
	w.must(state.Command{RaiseProtocol: new(state.LowestProtocol), Boots: []uint64{1, 1, 1}})
	for name := range w.budgets {
		w.budgets[name] *= 4
	}
	w.budgets["n1"] = w.budgets["n1"] * 3 / 8 // room for all partitions, but not beside its former ones
	w.headroom = w.input().Headroom
	w.setStuck("its link port")
	w.measureOthers()
	return w
}

func (w *stuckWorld) setStuck(why string) {
	w.must(state.Command{Stuck: &state.Stuck{Member: "n1", Boot: w.boots["n1"], Why: why}})
}

func (w *stuckWorld) measureOthers() { w.measure(nil) }

// measure takes n1's report, or nil if it has none.
func (w *stuckWorld) measure(report *Memory) {
	reports := map[string]Memory{}
	if n1, _ := w.s.View().Member("n1"); n1.Stuck != "" {
		reports["n1"] = Memory{Skipped: true}
	}
	if report != nil {
		reports["n1"] = *report
	}
	for _, m := range w.s.View().Members {
		if m.Name != "n1" {
			reports[m.Name] = w.memory(m.Name)
		}
	}
	w.headroom = NewHeadroom(w.s.View(), w.held, 0, reports, w.headroom)
}

// loseReplicas lets the planner rebuild n1's replicas elsewhere.
func (w *stuckWorld) loseReplicas() {
	w.health["n1"] = Gone
	w.rest()
	w.health["n1"] = Alive
}

func (w *stuckWorld) restart() { w.join("n1") }

func (w *stuckWorld) measuredInput() Input {
	in := w.input()
	in.Headroom = w.headroom
	return in
}

// planWithoutMeasuring runs plans to their end on the latest measurement.
func (w *stuckWorld) planWithoutMeasuring() {
	for range 50 {
		for _, c := range Next(w.measuredInput()) {
			w.must(c)
		}
		for _, j := range w.s.View().Jobs {
			for node := range j.Waiting {
				w.do(state.Command{Report: &state.Report{Job: j.ID, Node: node, Version: w.s.View().Versions[node], Boots: j.Boots}})
			}
		}
	}
}

func TestOnlyTheSameProcessHasUnfreedReplicas(t *testing.T) {
	lose, measure, restart := (*stuckWorld).loseReplicas, (*stuckWorld).measureOthers, (*stuckWorld).restart
	for name, c := range map[string]struct {
		steps []func(*stuckWorld)
		freed bool
	}{
		"no restart":                     {[]func(*stuckWorld){lose, measure, measure}, false},
		"restart before the measurement": {[]func(*stuckWorld){lose, restart, measure, measure}, true},
		"restart between two":            {[]func(*stuckWorld){lose, measure, restart, measure}, true},
		"restart after the last":         {[]func(*stuckWorld){lose, measure, restart}, true},
	} {
		w := newStuckWorld(t)
		lost := float64(w.memory("n1").Blocks)
		for _, step := range c.steps {
			step(w)
		}
		w.setStuck("")
		want := newPlanner(w.input()).memory.free("n1", repairUtilization)
		if !c.freed {
			want -= lost
		}
		if got := newPlanner(w.measuredInput()).memory.free("n1", repairUtilization); got < 0.99*want || got > 1.01*want {
			t.Errorf("%s: room for %.0f blocks, want %.0f", name, got, want)
		}
	}
}

func TestLeaveWaitsForAReturnedMembersHeadroom(t *testing.T) {
	for name, end := range map[string]func(w *stuckWorld, unfreed Memory){
		"it frees its replicas": func(w *stuckWorld, _ Memory) { w.measure(new(w.memory("n1"))) },
		"its report is missing": func(w *stuckWorld, _ Memory) { w.measureOthers() },
		"it never frees them": func(w *stuckWorld, unfreed Memory) {
			for range maxAwaitedReports {
				w.measure(&unfreed)
			}
		},
	} {
		w := newStuckWorld(t)
		unfreed := w.memory("n1")
		unfreed.Former = unfreed.Blocks
		w.loseReplicas()
		w.measureOthers()
		w.setStuck("")
		w.must(state.Command{Leave: new("n0")})
		for reports := range 3 {
			w.planWithoutMeasuring()
			for part := range uint32(stripedPartitions) {
				if n := w.s.View().ReadyReplicas(part, func(string) bool { return true }); n < 2 {
					t.Fatalf("partition %d has %d replicas after %d reports", part, n, reports)
				}
			}
			unfreed.Blocks = unfreed.Former + w.memory("n1").Blocks
			unfreed.Usage = w.memory("n1").Usage.With(int64(unfreed.Former)*indexBytes, 0)
			w.measure(&unfreed)
		}

		end(w, unfreed)
		w.planWithoutMeasuring()
		if _, stays := w.s.View().Member("n0"); stays {
			t.Errorf("%s: the leave still waits", name)
		}
	}
}

// n1 is dead in gossip for a while, but never stuck. It has room for all partitions, though not beside its former ones.
func TestLeaveAfterAShortAbsenceKeepsReplicas(t *testing.T) {
	for name, meanwhile := range map[string]func(w *stuckWorld, unfreed Memory){
		"before its first report": func(w *stuckWorld, _ Memory) { w.measure(&Memory{Skipped: true}) },
		"after its first report": func(w *stuckWorld, unfreed Memory) {
			w.measure(&Memory{Skipped: true})
			w.measure(&unfreed)
		},
		"no measurement saw its absence": func(w *stuckWorld, unfreed Memory) { w.measure(&unfreed) },
		"under a new leader": func(w *stuckWorld, unfreed Memory) {
			w.headroom = nil
			w.measure(&unfreed)
		},
	} {
		w := newStuckWorld(t)
		w.setStuck("")
		unfreed := w.memory("n1")
		unfreed.Former = unfreed.Blocks
		w.loseReplicas()
		meanwhile(w, unfreed)
		w.must(state.Command{Leave: new("n0")})
		w.planWithoutMeasuring()
		if _, stays := w.s.View().Member("n0"); !stays {
			t.Errorf("%s: the leave has not waited for n1 to free its former replicas", name)
		}
		w.measure(new(w.memory("n1")))
		w.planWithoutMeasuring()
		if _, stays := w.s.View().Member("n0"); stays {
			t.Errorf("%s: the leave still waits", name)
		}
		for part := range uint32(stripedPartitions) {
			if n := w.s.View().ReadyReplicas(part, func(string) bool { return true }); n < 2 {
				t.Fatalf("%s: partition %d has %d replicas", name, part, n)
			}
		}
	}
}

func TestFormerReplicasOfAPresentMemberAreNotAwaited(t *testing.T) {
	w := newStuckWorld(t)
	w.setStuck("")
	report := w.memory("n1")
	report.Former = 1
	w.measure(&report)
	if w.headroom.Awaits("n1", w.s.View()) {
		t.Error("every move would cause frequent measurements")
	}
}

func TestShortfallsDoNotWaitForAReturnedMembersMeasurement(t *testing.T) {
	w := newStuckWorld(t)
	w.budgets["n1"] /= 3
	w.headroom = w.input().Headroom
	w.loseReplicas()
	w.measureOthers()
	w.setStuck("")
	if !w.headroom.Awaits("n1", w.s.View()) {
		t.Fatal("n1 has no unfreed replicas")
	}
	_, got := Shortfalls(w.measuredInput())
	_, want := Shortfalls(w.input())
	if len(want) == 0 || len(got) != len(want) {
		t.Errorf("shortfalls %v before the measurement, and %v after it", got, want)
	}
}
