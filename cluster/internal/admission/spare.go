package admission

import (
	"context"
	"time"
)

// A process cannot see every limit on its CPU, but under each of them its timers fire late. So a resync tests for
// spare CPU by sleeping.
const (
	// SpareStep is the bytes that a resync may process between two calls of AwaitSpareCPU.
	SpareStep = 128 << 10
	// A sleep of probeSleep is late if it takes probeSlack longer.
	probeSleep, probeSlack = 20 * time.Millisecond, 8 * time.Millisecond
	// calmFor is how long the sleeps must be on time after a late one. It is a cgroup's default period.
	calmFor = 100 * time.Millisecond
	// maxSpareWait lets a node that has no spare CPU still give its replicas away.
	maxSpareWait = time.Second
	// maxStepsWait ends the waits of one resync, so that a large cache does not stay under-replicated for hours.
	maxStepsWait = 2 * time.Second
)

// Steps divides the sending of one resync into steps that wait for spare CPU. One goroutine uses it.
type Steps struct {
	node   *Node
	bytes  int // in the current step
	waited time.Duration
}

// BeginSteps returns the Steps of a new resync.
func (n *Node) BeginSteps() Steps { return Steps{node: n} }

// Advance counts bytes, and waits if they complete a step.
func (s *Steps) Advance(ctx context.Context, bytes int) {
	s.bytes += bytes
	if s.bytes < SpareStep || s.waited >= maxStepsWait {
		return
	}
	began := time.Now()
	s.node.AwaitSpareCPU(ctx)
	s.waited += time.Since(began)
	s.bytes = 0
}

// AwaitSpareCPU delays the next step of a resync until streams and queries leave CPU time, for at most maxSpareWait.
// Callers proceed one at a time. It returns at once unless the cluster has recently lacked CPU.
func (n *Node) AwaitSpareCPU(ctx context.Context) {
	if !n.Pressure().ScarceCPU {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxSpareWait)
	defer cancel()
	n.makeProbing.Do(func() { n.probing = make(chan struct{}, 1) })
	select {
	case n.probing <- struct{}{}:
		defer func() { <-n.probing }()
		n.Observe(Sample{ResyncWaited: awaitCalm(ctx, time.Sleep)})
	case <-ctx.Done():
	}
}

func awaitCalm(ctx context.Context, sleep func(time.Duration)) (waited bool) {
	for left := probeSleep; left > 0 && ctx.Err() == nil; {
		began := time.Now()
		sleep(probeSleep)
		left -= probeSleep
		if time.Since(began) > probeSleep+probeSlack {
			left, waited = calmFor, true
		}
	}
	return waited
}
