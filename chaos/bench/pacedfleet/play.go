package pacedfleet

import (
	"context"
	"time"
)

// tick is the pause between two bursts of what has become due. Sleeping before each batch would
// cost more CPU than sending it.
const tick = time.Millisecond

// Task is something to do at a steady rate.
type Task struct {
	PerSecond float64
	// Do gets the number of earlier calls, and how long ago this one was due. It must not block for long.
	Do func(n int, late time.Duration)
}

// Play does the tasks for the duration d in an open loop: a delay postpones calls, but drops none.
func Play(ctx context.Context, d time.Duration, tasks ...Task) error {
	began, done := time.Now(), make([]int, len(tasks))
	for ctx.Err() == nil {
		next, due := -1, d
		for i, t := range tasks {
			if at := time.Duration(float64(done[i]) / t.PerSecond * float64(time.Second)); t.PerSecond > 0 && at < due {
				next, due = i, at
			}
		}
		late := time.Since(began) - due
		switch {
		case late < 0:
			time.Sleep(tick)
		case next < 0:
			return nil
		default:
			tasks[next].Do(done[next], late)
			done[next]++
		}
	}
	return ctx.Err()
}
