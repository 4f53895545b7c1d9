package main

import (
	"errors"
	"fmt"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

const (
	// In the row spread, the requests rise in steps until they cost the nodes more than the events do.
	spreadRequests  = 2 // per second and step, for each Mbit/s of the trial's load
	maxSpreadSteps  = 4
	spreadEventPart = 0.05 // of the trial's load
	maxBusiest      = 1.25 // times the nodes' mean CPU
	// Longer prompts add little work for the nodes, but the clients and the proxy would fill two cores during the join.
	spreadTokens = 2048

	largeCacheTokens = 1 << 20 // of one worker
	fillFactor       = 4       // times the trial's load
	maxFillSeconds   = 1200
)

// spread lets a fourth node join while a proxy that was given one address sends most of the load.
func spread(t *trial) error {
	t.load(0.5, staleBound) // enough blocks for stripes
	if err := t.recover("cold start", true); err != nil {
		return err
	}
	load := limited.Load{Mbit: spreadEventPart * t.Mbit, Queries: probesPerNode, Bound: staleBound}
	t.SetLoad(load)
	from := t.Note("events alone")
	if err := t.Run(1 + warmSeconds); err != nil {
		return err
	}
	without := t.Timeline[from+1:].Mean(nodeCores) // the first second still has the earlier load

	load.MaxRequestTokens = spreadTokens
	var with float64
	for step := 1.0; step <= maxSpreadSteps && with <= 2*without; step++ {
		load.Requests = step * spreadRequests * t.Mbit
		t.SetLoad(load)
		from = t.Note("%.0f requests/s", load.Requests)
		if err := t.Run(quietSeconds); err != nil {
			return err
		}
		with = t.Timeline[from:].Mean(nodeCores)
	}
	t.result.add("load", with > 2*without, "three nodes need %.2f cores with %.0f requests/s, and %.2f without", with, load.Requests, without)
	t.result.checkSpread(t.Timeline[from:], 3)

	if err := t.joinFourth(); err != nil {
		return err
	}
	if err := t.Run(quietSeconds); err != nil {
		return err
	}
	t.result.checkSpread(t.Timeline.Tail(quietSeconds), 4)
	t.result.checkNoFailure(t.Timeline[from:])
	return nil
}

// joinLarge lets a fourth node join three that hold caches of real size.
func joinLarge(t *trial) error {
	if err := t.restWithLargeCaches(); err != nil {
		return err
	}
	from := len(t.Timeline)
	err := t.joinFourth()
	t.result.checkNoFailure(t.Timeline[from:])
	return err
}

// rollingRestart restarts three nodes with caches of real size, each once the previous one is ready.
func rollingRestart(t *trial) error {
	if err := t.restWithLargeCaches(); err != nil {
		return err
	}
	from := len(t.Timeline)
	for node := range t.Hosts {
		t.Note("%s restarts", nodeName(node))
		if err := errors.Join(t.Stop(node), t.Start(node)); err != nil {
			return err
		}
		for began := len(t.Timeline); t.Settled() != nil; {
			if t.Timeline[began:].Seconds() >= float64(t.Timeout) {
				return fmt.Errorf("%s is not back after %d s: %w", nodeName(node), t.Timeout, t.Settled())
			}
			if err := t.Run(1); err != nil {
				return err
			}
		}
	}
	err := t.recover("all nodes have restarted", !t.Quick)
	t.result.checkNoFailure(t.Timeline[from:])
	return err
}

func (t *trial) restWithLargeCaches() error {
	if err := t.fill(largeCacheTokens / t.PageSize); err != nil {
		return err
	}
	t.load(1, staleBound)
	return t.recover("full caches", true)
}

func (t *trial) joinFourth() error {
	if err := t.Start(3); err != nil {
		return err
	}
	return t.recover("a fourth node joins", true)
}

// fill plays a higher load until the workers hold nearly the given blocks each.
func (t *trial) fill(blocks int) error {
	t.WithFleet(func(f *pacedfleet.Fleet) { f.Capacity = blocks })
	t.load(fillFactor, staleBound)
	for range maxFillSeconds {
		if err := t.Run(1); err != nil {
			return err
		}
		var held int
		t.WithFleet(func(f *pacedfleet.Fleet) { held = f.Held() })
		if held >= t.Workers*blocks*99/100 {
			return nil
		}
	}
	return fmt.Errorf("the caches are not full after %d s; raise -mbit", maxFillSeconds)
}

func (r *result) checkSpread(phase limited.Timeline, nodes int) {
	_, busiest := phase.Busiest(cpuUse)
	mean := phase.Mean(nodeCores) / float64(nodes)
	r.add("spread", busiest <= maxBusiest*mean, "the busiest of %d nodes has %.2f times the mean of %.3f cores", nodes, busiest/mean, mean)
}

func (r *result) checkNoFailure(phase limited.Timeline) {
	var total, failed, marked int
	for _, s := range phase {
		total += s.Total()
		failed += s.Failed
		marked += s.ExactMarked + s.WrongMarked
	}
	r.add("queries", failed == 0 && total > 0, "%d of %d failed, and %d were marked", failed, total, marked)
}
