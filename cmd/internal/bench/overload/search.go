package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/limited"
)

const (
	// searchBound is short, so that a backlog of a twentieth of the load shows within the default window.
	searchBound   = 500 * time.Millisecond
	stepSeconds   = 3
	probesPerNode = 4  // per second
	calmTimeout   = 90 // seconds

	coarseStep, fineStep = 1.25, 1.06
	maxAttempts          = 30
)

// searchSpec describes the search for one cluster's capacity. The flags of scale describe the fields.
type searchSpec struct {
	CPU, OperationsPerQuery, From float64
	Window, Profile               int
}

// capacity is the highest load that a cluster sustained, and what that took.
type capacity struct {
	Limit                               string
	Nodes                               int
	Mbit, Operations, Queries           float64 // per second
	BusiestMbit, BusiestCores, AllCores float64
	LowestMbit, HighestMbit             float64 // of all runs, if this is their median
}

// highestLoad raises the load in coarse and short steps until one fails twice, and bisects that step.
// It then lowers the load until it holds for the window. The last call of holds is for the returned load.
func highestLoad(load float64, window int, holds func(load float64, seconds int) (bool, error)) (float64, error) {
	low, high, retried := 0.0, math.Inf(1), false
	for range maxAttempts {
		confirming, seconds := high/low <= fineStep, stepSeconds
		if confirming {
			seconds = window
		}
		ok, err := holds(load, seconds)
		switch {
		case err != nil || ok && confirming:
			return load, err
		case confirming:
			load /= fineStep
			continue
		case ok:
			low, retried = load, false
		case math.IsInf(high, 1) && !retried:
			retried = true
			continue
		default:
			high = load
		}
		switch {
		case math.IsInf(high, 1):
			load *= coarseStep
		case low == 0:
			load /= coarseStep
		case high/low <= fineStep:
			load = low
		default:
			load = math.Sqrt(low * high)
		}
	}
	return 0, fmt.Errorf("found no highest load in %d attempts, the last at %.0f Mbit/s; use an idle machine, or set -from", maxAttempts, load)
}

// search is a running search.
type search struct {
	searchSpec
	*limited.Cluster
	held limited.Timeline // of the last load that held
}

func (spec searchSpec) run(ctx context.Context, cfg limited.Config, out io.Writer, r *result) error {
	cfg.Proxy = true
	c, err := limited.Open(ctx, cfg, cfg.Hosts, out)
	if err != nil {
		return err
	}
	s := &search{searchSpec: spec, Cluster: c}
	err = s.measure(r)
	r.Timeline = c.Timeline
	_, finishErr := c.Finish()
	return errors.Join(err, finishErr)
}

func (s *search) measure(r *result) error {
	const mbitPerCore = 1000 // only a starting point
	single := 0.45 * cmp.Or(s.CardMbit, s.CPU*mbitPerCore)
	load := cmp.Or(s.From, single*math.Pow(float64(s.Hosts), 0.7))
	// Two nodes receive every block until the system prompt's partition is striped, so the warm-up begins with
	// the load of a single node.
	for _, warm := range []float64{0.7 * min(single, load), 0.7 * load} {
		s.load(warm)
		if err := s.Run(warmSeconds + s.Hosts); err != nil {
			return err
		}
		if err := s.calm(warm); err != nil {
			return err
		}
	}
	s.LimitCPU(s.CPU)
	load, err := highestLoad(load, s.Window, s.holds)
	if err != nil {
		return err
	}
	x := &capacity{
		Limit: fmt.Sprintf("a card of %g Mbit/s", s.CardMbit), Nodes: s.Hosts, AllCores: s.held.Mean(allCores),
		Mbit:       s.held.Mean(func(s limited.Sample) float64 { return s.Mbit }),
		Operations: s.held.Mean(func(s limited.Sample) float64 { return s.Operations }),
		Queries:    s.held.Mean(func(s limited.Sample) float64 { return float64(s.Routed) / (s.To - s.From) }),
	}
	if s.CPU > 0 {
		x.Limit = fmt.Sprintf("%g cores", s.CPU)
	}
	var busiest int
	_, x.BusiestMbit = s.held.Busiest(cardUse)
	busiest, x.BusiestCores = s.held.Busiest(cpuUse)
	r.Capacity = x
	r.add("capacity", true, "%.0f Mbit/s, found in %.0f s; the longest stall of the machine took %d ms", x.Mbit, s.Timeline.Seconds(), s.Timeline.LongestStall().Milliseconds())
	if s.Profile == 0 {
		return nil
	}
	s.Note("profile of %s at %.0f Mbit/s", nodeName(busiest), load)
	done := make(chan error)
	go func() { done <- s.WriteProfile(busiest, s.Profile, filepath.Join(s.Dir, "busiest.pprof")) }()
	return errors.Join(s.Run(s.Profile), <-done)
}

func (s *search) load(mbit float64) {
	s.SetLoad(limited.Load{
		Mbit:     mbit,
		Queries:  float64(probesPerNode * s.Hosts),
		Requests: s.OperationRate(mbit) / s.OperationsPerQuery,
		Bound:    searchBound,
	})
}

// holds reports whether all scores are exact and unmarked at a load. If not, it lets the cluster recover.
func (s *search) holds(mbit float64, seconds int) (bool, error) {
	s.load(mbit)
	from := s.Note("%.0f", mbit)
	for range 2 * seconds { // excused samples do not count
		if err := s.Run(1); err != nil {
			return false, err
		}
		bad, clean := s.Timeline[from:].Recovery()
		if bad > 0 {
			break
		}
		if clean == seconds {
			s.held = s.Timeline[from:]
			return true, nil
		}
	}
	s.LimitCPU(0)
	defer s.LimitCPU(s.CPU)
	return false, s.calm(mbit / 2)
}

// calm plays a load until scores are exact and no replica moves.
func (s *search) calm(mbit float64) error {
	s.load(mbit)
	for range calmTimeout {
		if err := s.Run(1); err != nil {
			return err
		}
		if s.Timeline.Last().Clean() && !s.Timeline.Tail(2).StreamsMoved() && s.Settled() == nil {
			return nil
		}
	}
	return fmt.Errorf("the cluster did not settle in %d s at %.0f Mbit/s; see its timeline, or lower -from", calmTimeout, mbit)
}
