package batching

import (
	"testing"
	"time"
)

func TestDelayFollowsTheRate(t *testing.T) {
	const longest = 20 * time.Millisecond
	var load Load
	now, total := time.Unix(1, 0), uint64(0)
	for _, step := range []struct {
		rate int
		want time.Duration
	}{{150, 0}, {250, longest / 4}, {350, longest / 2}, {2000, longest}, {150, 0}, {50_000, longest}, {2, 0}} {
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
