package main

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

const (
	slowCardPart, slowCores = 0.2, 0.02
	// allFullSeconds outlasts every deadline that pressure extends.
	allFullSeconds = 80
	clockSeconds   = 30
)

// impairment slows a node down, and returns the function that ends it.
type impairment func(t *trial, node int) (end func() error, err error)

func slowCard(t *trial, node int) (func() error, error) {
	return func() error { return t.LimitCardOf(node, t.CardMbit) }, t.LimitCardOf(node, slowCardPart*t.CardMbit)
}

func slowCPU(t *trial, node int) (func() error, error) {
	t.LimitCPUOf(node, slowCores)
	t.result.halted = map[int]bool{node: true}
	from := len(t.Timeline)
	t.afterRecovery = func() {
		used := t.Timeline[from:].Mean(func(s limited.Sample) float64 { return s.Nodes[node].Cores })
		t.result.add("load", used <= 1.25*slowCores, "%s used %.3f cores", nodeName(node), used)
	}
	return func() error { t.LimitCPUOf(node, 0); return nil }, nil
}

// hungDisk also registers a worker, because only a write shows the fault.
func hungDisk(t *trial, node int) (func() error, error) {
	resume, err := t.HangDisk(node)
	if err != nil {
		return nil, err
	}
	t.result.halted = map[int]bool{node: true}
	registered := t.RegisterSpare((node+1)%t.Hosts, maxSlowSeconds*time.Second)
	t.afterRecovery = func() {
		took, err := registered()
		t.result.add("register", err == nil, "a registration took %.0f s: %v", took.Seconds(), err)
	}
	return func() error {
		if resume() == 0 {
			return errors.New("the node made no write")
		}
		return nil
	}, nil
}

// slowNode impairs one of four nodes at rest. Unless the trial is quick, it then watches the later minutes, ends the
// impairment, and waits until the node has its share again.
func slowNode(impair impairment, leader bool) func(*trial) error {
	return func(t *trial) error {
		if err := t.comeToRest(1); err != nil {
			return err
		}
		victim := t.Leader()
		if !leader {
			victim = (victim + 1 + int(t.Seed)%(t.Hosts-1)) % t.Hosts
		}
		t.result.impaired = []int{victim}
		end, err := impair(t, victim)
		if err != nil {
			return err
		}
		t.FollowReadiness()
		if err = t.recover(nodeName(victim)+" is impaired", false); t.afterRecovery != nil {
			t.afterRecovery()
		}
		if err != nil || t.Quick {
			return errors.Join(err, end())
		}
		from := t.Note("the later minutes")
		for !watchEnds(t.Timeline[from:], t.Watch) {
			if err := t.Run(1); err != nil {
				return err
			}
		}
		t.result.checkUnmarked(t.Timeline[from:])
		return errors.Join(end(), t.awaitShare(victim))
	}
}

// watchEnds reports whether a slow node has been watched for long enough. If it has just caused marks, the watch goes
// on until the scores are steady, because the rest of those marks would be blamed on its return.
func watchEnds(phase limited.Timeline, seconds int) bool {
	_, clean := phase.Recovery()
	return len(phase) >= seconds && clean >= steadySeconds || len(phase) >= seconds+maxSlowSeconds
}

// slowInTurn limits the cards of one group of nodes after another, with a pause in which none is slow. It numbers the
// nodes from the first leader.
func slowInTurn(pauseSeconds int, groups ...[]int) func(*trial) error {
	return func(t *trial) error {
		err := t.comeToRest(1)
		leader := t.Leader()
		t.FollowReadiness()
		for i := 0; err == nil && i < len(groups); i++ {
			var names []string
			var ends []func() error
			for _, offset := range groups[i] {
				node := (leader + offset) % t.Hosts
				end, err := slowCard(t, node)
				if err != nil {
					return err
				}
				t.result.impaired, names, ends = append(t.result.impaired, node), append(names, nodeName(node)), append(ends, end)
			}
			err = t.recover("a slow card at "+strings.Join(names, " and "), false)
			for _, end := range ends {
				err = errors.Join(err, end())
			}
			if err == nil && i < len(groups)-1 {
				err = t.Run(pauseSeconds)
			}
		}
		return err
	}
}

// slowLeave lets a node leave while its card is slow.
func slowLeave(t *trial) error {
	if err := t.comeToRest(1); err != nil {
		return err
	}
	victim := (t.Leader() + 1) % t.Hosts
	t.result.impaired, t.result.leaves = []int{victim}, true
	if _, err := slowCard(t, victim); err != nil {
		return err
	}
	t.FollowReadiness()
	if err := t.Leave(victim); err != nil {
		return err
	}
	return t.recover(nodeName(victim)+" is slow and leaves", false)
}

// comeToRest plays a part of the load until the scores are steady and the replicas are in place.
func (t *trial) comeToRest(part float64) error {
	t.load(part, staleBound)
	for began := len(t.Timeline); ; {
		if err := t.Run(1); err != nil {
			return err
		}
		phase := t.Timeline[began:]
		if _, clean := phase.Recovery(); clean >= steadySeconds && t.Settled() == nil {
			return nil
		}
		if phase.Seconds() >= float64(t.Timeout) {
			return errors.New("the cluster did not come to rest before the fault")
		}
	}
}

// awaitShare waits until a node has returned from its quarantine.
func (t *trial) awaitShare(node int) error {
	from := t.Note("the impairment ends")
	for {
		if err := t.Run(2); err != nil {
			return err
		}
		phase := t.Timeline[from:]
		state, back := "it is quarantined", false
		if !phase.Last().Nodes[node].Quarantined {
			state, back = t.balance()
		}
		if back || phase.Seconds() >= maxReturnSeconds {
			wrong := slices.ContainsFunc(phase, func(s limited.Sample) bool { return s.WrongMarked+s.WrongUnmarked > 0 })
			t.result.add("return", back && !wrong, "after %.0f s: %s; wrong scores: %t", phase.Seconds(), state, wrong)
			return nil
		}
	}
}

// faultyClocks slews and steps the clocks of lightly loaded engines.
func faultyClocks(t *trial) error {
	if err := t.comeToRest(0.1); err != nil {
		return err
	}
	began := time.Now()
	t.WithFleet(func(f *pacedfleet.Fleet) {
		for i := range t.Workers {
			f.SetClock(i, func() time.Time {
				since := time.Since(began)
				steps := since / (5 * time.Second)
				return began.Add(since + []time.Duration{-since / 10, since / 10, -steps * 1500 * time.Millisecond, steps * time.Second, -steps * time.Minute}[i%5])
			})
		}
	})
	from := t.Note("clocks are slewed and stepped")
	err := t.Run(clockSeconds)
	seconds, clean := t.Timeline[from:].Recovery()
	t.result.add("clocks", seconds == 0 && clean > 0, "%d of %d s were exact and unmarked", clean, clockSeconds)
	return err
}

// allFull overloads every card.
func allFull(t *trial) error {
	if err := t.comeToRest(0.4); err != nil {
		return err
	}
	t.load(1, staleBound)
	from := t.Note("overload")
	err := t.Run(allFullSeconds)
	seconds, _ := t.Timeline[from:].Recovery()
	t.result.add("load", seconds >= allFullSeconds-1, "responses were marked until %.0f s", seconds)
	return err
}
