package rig

import (
	"context"
	"syscall"
	"time"
)

const (
	// throttleBurst is the time for which a process can save up its share, like a cgroup's default period.
	throttleBurst = 100 * time.Millisecond
	// throttleSlice is the time whose share a stopped process earns before it continues.
	throttleSlice = 10 * time.Millisecond
	throttlePoll  = time.Millisecond
	// maxRepayment is the CPU time that one stop makes up for, so that a late poll causes no long pause.
	// A debt beyond two stops is forgiven.
	maxRepayment = 6 * time.Millisecond
)

// Throttle holds the process to a positive share of one core until ctx or the process ends, and returns how
// often it stopped the process. It charges CPU time, as a cgroup's quota does, so other work on the machine does not
// reduce the share. Unlike a cgroup, it needs no privileges and leaves nothing behind.
func (p *Process) Throttle(ctx context.Context, share float64) (stops int) {
	return p.throttle(ctx, share, maxRepayment)
}

// Starve is Throttle for a share so small that the process overruns it at every start. It forgives less, so its
// stops last up to a second.
func (p *Process) Starve(ctx context.Context, share float64) (stops int) {
	return p.throttle(ctx, share, time.Duration(share*float64(time.Second)))
}

func (p *Process) throttle(ctx context.Context, share float64, maxRepayment time.Duration) (stops int) {
	earned := func(d time.Duration) time.Duration { return time.Duration(float64(d) * share) }
	var credit time.Duration
	used, err := p.CPU()
	for at := time.Now(); err == nil && ctx.Err() == nil && p.Running(); {
		if credit < 0 {
			stops++
			_ = p.Signal(syscall.SIGSTOP) // fails only if the process has exited
			time.Sleep(time.Duration(float64(min(-credit, maxRepayment))/share) + throttleSlice)
			_ = p.Signal(syscall.SIGCONT)
		}
		time.Sleep(max(credit, throttlePoll))
		before, now := used, time.Now()
		used, err = p.CPU()
		credit, at = min(max(credit+earned(now.Sub(at))-(used-before), -2*maxRepayment), earned(throttleBurst)), now
	}
	return stops
}
