package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
)

// The workload of the rows at peak load.
const (
	peakWorkers      = 2000
	peakPromptTokens = 256
	peakPromptRate   = 600 // per second, in the whole fleet
	peakProbeRate    = 10
	// idleDemand is the rate of queries that only observe the cluster, and lightDemand one that any machine serves.
	idleDemand  = 40
	lightDemand = 300
	// minComplete is the share of complete responses in normal operation. It defines the capacity.
	minComplete = 0.99
)

// peak is a trial in which queries for all workers fill the core that three nodes share.
type peak struct {
	*trial
	client limited.Client
}

type newClient func(*limited.Cluster) (limited.Client, error)

func peakRow(connect newClient, play func(*peak) error) row {
	return row{first: 3, hosts: 3, replay: true, alone: true, peakWorkers: peakWorkers, play: func(t *trial) error {
		client, err := connect(t.Cluster)
		if err != nil {
			return err
		}
		t.WithFleet(func(f *pacedfleet.Fleet) {
			for i := range f.Workers {
				f.Prefill(i)
			}
		})
		p := &peak{trial: t, client: client}
		if err := p.settle(); err != nil {
			return err
		}
		return play(p)
	}}
}

func (p *peak) demand(rate float64, bound time.Duration) {
	p.SetLoad(limited.Load{Mbit: p.MbitOf(peakPromptRate), Queries: peakProbeRate, Bound: bound, Demand: rate, Client: p.client})
}

// runFor adds samples, and returns them.
func (p *peak) runFor(seconds int) (limited.Timeline, error) {
	from := len(p.Timeline)
	err := p.Run(seconds)
	return p.Timeline[from:], err
}

// steadyAt returns the samples at a rate of queries, after the second in which the rate changes.
func (p *peak) steadyAt(rate float64, bound time.Duration, seconds int) (limited.Timeline, error) {
	p.demand(rate, bound)
	if err := p.Run(1); err != nil {
		return nil, err
	}
	return p.runFor(seconds)
}

func normal(d limited.Demand) bool { return d.Share(d.Complete) >= minComplete }

// settle waits, almost without queries, until responses are complete and nothing moves.
func (p *peak) settle() error {
	const seconds = 3
	p.demand(idleDemand, staleBound)
	state := errors.New("responses are incomplete, or streams move")
	for waited := range p.Timeout {
		if err := p.Run(1); err != nil {
			return err
		}
		recent := p.Timeline.Tail(seconds)
		underused := slices.ContainsFunc(recent.Last().Nodes, func(n limited.NodeSample) bool {
			return float64(n.Streams*p.Hosts) < (1-maxImbalance)*float64(p.Workers)
		})
		if waited+1 >= seconds && normal(recent.Demand()) && !recent.StreamsMoved() && !underused {
			if state = p.Settled(); state == nil {
				return nil
			}
		}
	}
	return fmt.Errorf("the cluster is not at rest after %d s: %w", p.Timeout, state)
}
