package main

import (
	"errors"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

// The limits of a kill under load.
const (
	maxKillSlowdown = 3   // over a kill without queries
	minScoredInKill = 0.9 // at a quarter of the capacity
	maxMarkedCost   = 1.5 // CPU of a marked query over a complete one
)

// outage is the time from an event until the responses are good again.
type outage struct {
	ended    bool
	duration time.Duration
	unscored int // queries meanwhile
}

// findOutage returns the outage in the samples since an event. It has ended if the last steadySeconds are good.
func findOutage(event time.Time, phase limited.Timeline, good func(limited.Demand) bool) outage {
	for i, s := range slices.Backward(phase) {
		if !good(s.Demand) {
			d := phase[:i+1].Demand()
			o := outage{ended: len(phase)-1-i >= steadySeconds, unscored: d.Unscored + d.Failed}
			o.duration = time.Duration(phase[:i+1].Seconds() * float64(time.Second))
			if last := s.Demand.LastIncomplete; !last.IsZero() {
				o.duration = last.Sub(event)
			}
			return o
		}
	}
	return outage{ended: len(phase) >= steadySeconds}
}

// awaitGood follows an event that has just happened, for at most maxRecoverySeconds.
func (p *peak) awaitGood(event string, good func(limited.Demand) bool) (o outage, err error) {
	began := time.Now()
	from := p.Note("%s", event)
	for err == nil && !o.ended && p.Timeline[from:].Seconds() < maxRecoverySeconds {
		err = p.Run(1)
		o = findOutage(began, p.Timeline[from:], good)
	}
	return o, err
}

// kill ends the leader or a follower at a rate of queries.
func (p *peak) kill(leader bool, rate float64, good func(limited.Demand) bool) (victim int, _ outage, _ error) {
	p.demand(rate, staleBoundAfterKill)
	if err := p.Run(2); err != nil {
		return 0, outage{}, err
	}
	victim = p.Leader()
	if !leader {
		victim = (victim + 1) % p.Hosts
	}
	p.Kill(victim)
	o, err := p.awaitGood("kill of "+nodeName(victim), good)
	return victim, o, err
}

// killUnderLoad compares kills at a quarter and at half of the capacity with one almost without queries.
func killUnderLoad(leader bool) func(*peak) error {
	return func(p *peak) error {
		victim, idle, err := p.kill(leader, idleDemand, normal)
		if err != nil {
			return err
		}
		// At half, the failover and the queries together need more than the nodes' one core.
		for _, step := range []struct{ part, minScored float64 }{{0.25, minScoredInKill}, {0.5, 0}} {
			if err := p.Start(victim); err != nil {
				return err
			}
			if err := p.settle(); err != nil {
				return err
			}
			if err := p.findCapacity(); err != nil {
				return err
			}
			rate := step.part * p.Capacity
			stopProfile := p.profileFirst()
			var loaded outage
			victim, loaded, err = p.kill(leader, rate, normal)
			if err := errors.Join(err, stopProfile()); err != nil {
				return err
			}
			p.result.checkKill(idle, loaded, rate, step.minScored)
		}
		return nil
	}
}

func (r *result) checkKill(idle, loaded outage, rate, minScored float64) {
	if !idle.ended || !loaded.ended {
		r.add("recovery", false, "responses are incomplete %d s after a kill", maxRecoverySeconds)
		return
	}
	r.add("recovery", loaded.duration <= maxKillSlowdown*idle.duration, "complete after %.1f s at %.0f queries/s, and after %.1f s without them",
		loaded.duration.Seconds(), rate, idle.duration.Seconds())
	scored := 1 - float64(loaded.unscored)/max(1, rate*loaded.duration.Seconds())
	r.add("scored", scored >= minScored, "%.1f %% of the queries meanwhile got scores", 100*scored)
}

// markedCost kills two nodes. No failover can then begin, so responses stay stale, and lack stripes and ranks.
func markedCost(p *peak) error {
	clients := []struct {
		name     string
		connect  newClient
		complete float64
	}{
		{name: "compact", connect: (*limited.Cluster).RoutersClient},
		{name: "JSON", connect: (*limited.Cluster).JSONClient},
	}
	for i, c := range clients {
		cost, _, err := p.costOfQuery(c.connect)
		if err != nil {
			return err
		}
		clients[i].complete = cost
	}
	p.demand(0, staleBoundAfterKill)
	p.Note("kill of two nodes")
	p.Kill(1)
	p.Kill(2)
	for _, c := range clients {
		cost, d, err := p.costOfQuery(c.connect)
		if err != nil {
			return err
		}
		ok := cost <= maxMarkedCost*c.complete && d.Share(d.Marked) >= minComplete
		p.result.add("cost", ok, "%s: %.0f µs complete, and %.0f µs with %.0f %% marked", c.name, 1e6*c.complete, 1e6*cost, 100*d.Share(d.Marked))
	}
	return nil
}

// costOfQuery returns the nodes' CPU seconds for one query, from alternating windows with and without queries.
func (p *peak) costOfQuery(connect newClient) (_ float64, _ limited.Demand, err error) {
	const rounds, seconds = 3, 3
	const queriesPerSecond = 600
	if p.client, err = connect(p.Cluster); err != nil {
		return 0, limited.Demand{}, err
	}
	var cores [2]float64
	var all limited.Timeline
	for range rounds {
		for i, rate := range [...]float64{queriesPerSecond, 0} {
			phase, err := p.steadyAt(rate, staleBoundAfterKill, seconds)
			if err != nil {
				return 0, limited.Demand{}, err
			}
			cores[i] += phase.Mean(nodeCores) / rounds
			all = append(all, phase...)
		}
	}
	return (cores[0] - cores[1]) / queriesPerSecond, all.Demand(), nil
}
