package fleetbench

import (
	"context"
	"errors"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvcluster/kvcluster/cmd/internal/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/transport"
)

const (
	// rounds divides Config.Window. With the default, an even number of loads that alternate each cover every
	// second of the nodes' five-second heartbeat period once.
	rounds = 5
	// busyShare is the part of its time slice in which a load starts calls. The rest is for the work that follows.
	busyShare = 0.8
	// loadFactor raises the query rate where a query's own cost must stand out from the steady CPU.
	loadFactor = 10
)

// task is a call that is repeated at a rate.
type task struct {
	rate  float64
	do    func(n int) error // n counts the task's calls
	calls int
}

// maxCalls bounds the calls of a task that takes part in one load.
func (r *fleetRun) maxCalls(rate float64) int {
	return int(math.Ceil(rate*r.cfg.Window.Seconds())) + rounds
}

// load is tasks that run together, with what they have cost. A load without tasks measures the steady CPU.
type load struct {
	tasks []*task
	// wall and cpu are seconds. calls counts those of the first task.
	wall, cpu float64
	calls     int
}

// costOver returns the milliseconds of CPU per call, beyond a load that lacks the first task.
func (l *load) costOver(base *load) float64 {
	return 1000 * (l.cpu - base.cpu*l.wall/base.wall) / float64(l.calls)
}

// alternate runs the loads in short time slices, so that a drift of the steady CPU affects all alike.
func (r *fleetRun) alternate(ctx context.Context, cpuTime func() time.Duration, loads ...*load) error {
	began := time.Now()
	stopProfiles := r.startProfiles(ctx)
	var err error
	for i := 0; i < rounds*len(loads) && err == nil; i++ {
		err = loads[i%len(loads)].run(ctx, r.cfg.Window/rounds, cpuTime)
	}
	r.setMarks(r.queries.between(began, time.Now()))
	return errors.Join(err, stopProfiles(), r.cluster.failure())
}

func (l *load) run(ctx context.Context, slice time.Duration, cpuTime func() time.Duration) error {
	began, before := time.Now(), cpuTime()
	var calls errgroup.Group
	var tasks []pacedfleet.Task
	for i, t := range l.tasks {
		tasks = append(tasks, pacedfleet.Task{PerSecond: t.rate / busyShare, Do: func(int, time.Duration) {
			n := t.calls
			t.calls++
			if i == 0 {
				l.calls++
			}
			calls.Go(func() error { return t.do(n) })
		}})
	}
	err := pacedfleet.Play(ctx, time.Duration(busyShare*float64(slice)), tasks...)
	err = errors.Join(err, calls.Wait(), transport.Sleep(ctx, slice-time.Since(began)))
	l.wall += time.Since(began).Seconds()
	l.cpu += (cpuTime() - before).Seconds()
	return err
}
