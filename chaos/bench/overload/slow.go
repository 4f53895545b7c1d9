package main

import (
	"math"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/router/client"
)

const (
	slowCardPart, slowCores = 0.2, 0.02
	// lightLoad is a part of the load that a node can read in full although it hardly runs.
	lightLoad = 0.004
	// allFullSeconds outlasts every deadline that pressure extends.
	allFullSeconds = 80
	clockSeconds   = 30
)

// impairment slows a node down, and returns the function that ends it.
type impairment func(t *trial, node int) (end func())

func slowCard(t *trial, node int) func() {
	t.LimitCardOf(node, slowCardPart*t.Limits.CardMbit)
	return func() { t.LimitCardOf(node, t.Limits.CardMbit) }
}

func slowCPU(t *trial, node int) func() {
	t.StarveCPUOf(node, slowCores)
	t.result.halted = map[int]bool{node: true}
	from := len(t.Timeline)
	t.afterRecovery = func() {
		used := t.Timeline[from:].Mean(func(s driver.Sample) float64 { return s.Nodes[node].Cores })
		t.result.Add("load", used <= 1.25*slowCores, "%s used %.3f cores", driver.NodeName(node), used)
	}
	return func() { t.StarveCPUOf(node, 0) }
}

// stopAndGo lets a node run for 2 ms of every 200. Under a light load it still reads all events, and only some are late.
func stopAndGo(t *trial, node int) func() {
	const runs, period = 2 * time.Millisecond, 200 * time.Millisecond
	t.result.halted = map[int]bool{node: true}
	return t.Background(func(s *bench.Scenario) {
		for ; ; s.Sleep(runs) {
			t.Freeze(node, period-runs)
		}
	})
}

// hungDisk also registers a worker of another model, because only a write shows the fault.
func hungDisk(t *trial, node int) func() {
	resume := bench.Must(t.Node(node).HangDisk())
	t.result.halted = map[int]bool{node: true}
	var spare client.Registration
	t.WithFleet(func(f *pacedfleet.Fleet) { spare = f.Registration(0) })
	spare.Instance, spare.Model = "spare", "spare"
	index, began := t.Pick(node+1).HTTP, time.Now()
	var took time.Duration
	var err error
	registered := t.Go(func() {
		err = t.Poll(maxSlowSeconds*time.Second, func() error { return index.Post(t, "/register", spare, nil) })
		took = time.Since(began)
		if err == nil {
			err = index.Unregister(t, spare.Instance, spare.Model)
		}
	})
	t.afterRecovery = func() {
		registered()
		t.result.Add("register", err == nil, "a registration took %.0f s: %v", took.Seconds(), err)
	}
	return func() { bench.Require(resume() > 0, bench.ErrCluster, "the node made no write") }
}

// slowNode impairs one of four nodes at rest. Unless the trial is quick, it then watches the later minutes, ends the
// impairment, and waits until the node has its share again.
func slowNode(impair impairment, leader bool) func(*trial) { return slowNodeAt(1, impair, leader) }

// slowNodeAt is slowNode at a part of the load.
func slowNodeAt(part float64, impair impairment, leader bool) func(*trial) {
	return func(t *trial) {
		t.comeToRest(part)
		victim := t.Leader()
		if !leader {
			victim = (victim + 1 + int(t.Shape.Seed)%(t.row.hosts-1)) % t.row.hosts
		}
		t.result.impaired = []int{victim}
		end := impair(t, victim)
		t.FollowReadiness()
		err := bench.Try(func() { t.recover(driver.NodeName(victim)+" is impaired", false) })
		if t.afterRecovery != nil {
			t.afterRecovery()
		}
		if err != nil || t.Quick {
			end()
			bench.Check(err)
			return
		}
		t.Note("the later minutes")
		phase, _ := t.Until(math.MaxInt, func(phase driver.Timeline) bool { return watchEnds(phase, t.WatchSeconds) })
		t.result.checkUnmarked(phase)
		end()
		t.awaitShare(victim)
	}
}

// watchEnds reports whether a slow node has been watched for long enough. If it has just caused marks, the watch goes
// on until the scores are steady, because the rest of those marks would be blamed on its return.
func watchEnds(phase driver.Timeline, seconds int) bool {
	_, clean := phase.Recovery()
	return len(phase) >= seconds && clean >= steadySeconds || len(phase) >= seconds+maxSlowSeconds
}

// slowInTurn limits the cards of one group of nodes after another, with a pause in which none is slow. It numbers the
// nodes from the first leader.
func slowInTurn(pauseSeconds int, groups ...[]int) func(*trial) {
	return func(t *trial) {
		t.comeToRest(1)
		leader := t.Leader()
		t.FollowReadiness()
		for i, offsets := range groups {
			if i > 0 {
				t.Run(pauseSeconds)
			}
			nodes := bench.Map(offsets, func(offset int) int { return (leader + offset) % t.row.hosts })
			t.result.impaired = append(t.result.impaired, nodes...)
			ends := bench.Map(nodes, func(node int) func() { return slowCard(t, node) })
			t.recover("a slow card at "+strings.Join(bench.Map(nodes, driver.NodeName), " and "), false)
			for _, end := range ends {
				end()
			}
		}
	}
}

// slowLeave lets a node leave while its card is slow.
func slowLeave(t *trial) {
	t.comeToRest(1)
	victim := (t.Leader() + 1) % t.row.hosts
	t.result.impaired, t.result.leaves = []int{victim}, true
	slowCard(t, victim)
	t.FollowReadiness()
	t.Leave(victim)
	t.recover(driver.NodeName(victim)+" is slow and leaves", false)
}

// awaitShare waits until a node has returned from its quarantine.
func (t *trial) awaitShare(node int) {
	t.Note("the impairment ends")
	var state string
	phase, back := t.Until(maxReturnSeconds, func(phase driver.Timeline) (back bool) {
		state = "it is quarantined"
		if !phase.Last().Nodes[node].Quarantined {
			state, back = t.balance()
		}
		return back
	})
	wrong := phase.Scores().WrongMarked+phase.Scores().WrongUnmarked > 0
	t.result.Add("return", back && !wrong, "after %.0f s: %s; wrong scores: %t", phase.Seconds(), state, wrong)
}

// faultyClocks slews and steps the clocks of lightly loaded engines.
func faultyClocks(t *trial) {
	t.comeToRest(0.1)
	began := time.Now()
	t.WithFleet(func(f *pacedfleet.Fleet) {
		for i := range f.Workers {
			f.SetClock(i, func() time.Time {
				since := time.Since(began)
				steps := since / (5 * time.Second)
				return began.Add(since + []time.Duration{-since / 10, since / 10, -steps * 1500 * time.Millisecond, steps * time.Second, -steps * time.Minute}[i%5])
			})
		}
	})
	t.Note("clocks are slewed and stepped")
	seconds, clean := t.Run(clockSeconds).Recovery()
	t.result.Add("clocks", seconds == 0 && clean > 0, "%d of %d s were exact and unmarked", clean, clockSeconds)
}

// allFull overloads every card.
func allFull(t *trial) {
	t.comeToRest(0.4)
	t.load(1, staleBound)
	t.Note("overload")
	seconds, _ := t.Run(allFullSeconds).Recovery()
	t.result.Add("load", seconds >= allFullSeconds-1, "responses were marked until %.0f s", seconds)
}
