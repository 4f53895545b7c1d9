package transport

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestDelayFollowsTheRate(t *testing.T) {
	const longest = 20 * time.Millisecond
	var load Load
	now, total := time.Unix(1, 0), uint64(0)
	for _, step := range []struct {
		rate int
		want time.Duration
	}{{150, 0}, {250, longest / 2}, {350, longest / 2}, {2000, longest}, {150, 0}, {50_000, longest}, {2, 0}} {
		for i := range step.rate {
			now, total = now.Add(time.Second/time.Duration(step.rate)), total+1
			if got := load.Delay(now, total, longest); i >= step.rate/4+1 && got != step.want {
				t.Fatalf("message %d at %d per second waits %v, want %v", i, step.rate, got, step.want)
			}
		}
	}
}

func TestFirstMessageAfterAPauseDoesNotWait(t *testing.T) {
	var load Load
	now := time.Unix(1, 0)
	load.Delay(now, 0, time.Second)
	if got := load.Delay(now.Add(time.Millisecond), 150, time.Second); got != time.Second {
		t.Errorf("a burst waits %v, want 1s", got)
	}
	if got := load.Delay(now.Add(2*time.Second), 151, time.Second); got != 0 {
		t.Errorf("the next message, 2s later, waits %v", got)
	}
}

func TestDelayFollowsTheBusyShare(t *testing.T) {
	const longest = 10 * time.Millisecond
	var usage LoopUsage
	now, busy := time.Unix(1, 0), time.Duration(0)
	for _, step := range []struct {
		share float64
		want  time.Duration
	}{{0.02, 0}, {0.25, longest / 4}, {0.9, longest}, {0.1, longest / 25}, {0.02, 0}} {
		var got time.Duration
		for range 2000 {
			now, busy = now.Add(time.Millisecond), busy+time.Duration(step.share*float64(time.Millisecond))
			got = usage.Shorten(now, busy, longest)
		}
		if (got - step.want).Abs() > step.want/100 {
			t.Errorf("a loop that is %.0f %% busy waits %v, want %v", 100*step.share, got, step.want)
		}
	}
}

// A CPU quota stops the process for the rest of each period, mostly while the loop waits for input.
func TestStalledLoopHasNoTimeToSpare(t *testing.T) {
	const longest = 10 * time.Millisecond
	var usage LoopUsage
	now, busy, got := time.Unix(1, 0), time.Duration(0), time.Duration(0)
	for turn := range 2000 {
		now, busy = now.Add(time.Millisecond), busy+100*time.Microsecond
		if turn%30 == 0 {
			now = now.Add(70 * time.Millisecond)
		}
		got = usage.Shorten(now, busy, longest)
	}
	if got != longest {
		t.Errorf("the loop waits %v, want %v", got, longest)
	}
}

// From any starting time, UntilTogether leads to the next multiple of the period.
func TestUntilTogether(t *testing.T) {
	const every = 7 * time.Second / 3
	last := time.Unix(1e9, 0)
	for now := last; now.Before(last.Add(time.Minute)); now = now.Add(123 * time.Millisecond) {
		d := UntilTogether(now, every)
		if d <= 0 || d > every {
			t.Fatalf("%v: in %v", now, d)
		}
		if at := now.Add(d); at.UnixNano()%int64(every) != 0 {
			t.Fatalf("%v: at %v", now, at)
		}
	}
}

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		for _, c := range []struct {
			sleep, took time.Duration
			err         error
		}{
			{-time.Second, 0, nil},
			{time.Second, time.Second, nil},
			{time.Hour, 2 * time.Second, context.DeadlineExceeded},
			{0, 0, context.DeadlineExceeded},
		} {
			began := time.Now()
			if err := Sleep(ctx, c.sleep); !errors.Is(err, c.err) || time.Since(began) != c.took {
				t.Errorf("%+v: got %v after %v", c, err, time.Since(began))
			}
		}
	})
}

// A member is paced by the busier of its loop and its process. Its own long pauses must not count as stalls, or the
// longest period would outlast the load.
func TestPaceFollowsTheSpareCPU(t *testing.T) {
	const shortest = LongestPeriod / 8
	var usage LoopUsage
	var busy, cpu time.Duration
	now, period := time.Unix(1, 0), shortest
	for _, step := range []struct {
		loop, process float64
		want          time.Duration
	}{{0.05, 0.1, shortest}, {0.1, 0.3, 2 * shortest}, {0.1, 0.6, LongestPeriod}, {0.6, 0.1, LongestPeriod}, {0.05, 0.1, shortest}} {
		for range 1000 {
			now = now.Add(period)
			busy += time.Duration(step.loop * float64(period))
			cpu += time.Duration(step.process * float64(period))
			usage.Shorten(now, busy, time.Millisecond)
			period = usage.Pace(now, shortest, func() (time.Duration, float64) { return cpu, 1 })
		}
		if period != step.want {
			t.Errorf("%+v: the period is %v", step, period)
		}
	}
}

// A node changes its threads while it runs, and a quota may be a part of a core.
func TestPaceCountsTheCoresOfEachMoment(t *testing.T) {
	const shortest = LongestPeriod / 8
	for _, c := range []struct {
		used, coresBefore, coresAfter float64
		want                          time.Duration
	}{{1.5, 1.5, 2, LongestPeriod}, {0.1, 4, 2, shortest}, {0.3, 0.5, 0.5, LongestPeriod}} {
		var usage LoopUsage
		began := time.Unix(1, 0)
		for step := range 1000 {
			age := time.Duration(step) * loadWindow
			cores := c.coresBefore
			if step >= 900 {
				cores = c.coresAfter
			}
			meter := func() (time.Duration, float64) { return time.Duration(c.used * float64(age)), cores }
			if period := usage.Pace(began.Add(age), shortest, meter); step >= 10 && period != c.want {
				t.Errorf("%+v: after %v, the period is %v", c, age, period)
				break
			}
		}
	}
}
