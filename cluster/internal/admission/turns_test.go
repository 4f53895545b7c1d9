package admission

import (
	"testing"
	"time"
)

func TestCatchUpLimitFollowsTheNode(t *testing.T) {
	for _, c := range []struct {
		pressure Pressure
		streams  int
		want     [3]int // with 1, 4 and 40 loops
	}{
		{Pressure{Level: Behind, Cause: Network}, 400, [3]int{4, 4, 4}},
		{Pressure{Level: Full, Cause: Network}, 400, [3]int{1, 1, 1}},
		{Pressure{Level: Full, Cause: Network}, 2000, [3]int{4, 4, 4}},
		{Pressure{Level: Behind, Cause: Network}, 8, [3]int{1, 1, 1}},
		{Pressure{Level: Behind, Cause: CPU}, 400, [3]int{4, 4, 40}},
		{Pressure{Level: Behind, Cause: CPU}, 8, [3]int{1, 4, 40}},
		{Pressure{Level: Full, Cause: CPU}, 400, [3]int{1, 1, 10}},
		{Pressure{Level: Starved, Cause: CPU}, 2000, [3]int{0, 0, 0}},
	} {
		for i, loops := range []int{1, 4, 40} {
			if got := c.pressure.CatchUpLimit(c.streams, loops); got != c.want[i] {
				t.Errorf("%+v, %d streams, %d loops: %d, want %d", c.pressure, c.streams, loops, got, c.want[i])
			}
		}
	}
}

// sharedLoop is a loop with one paused stream.
type sharedLoop struct {
	Queue
	stream Stream
}

func (l *sharedLoop) reads(now, lag time.Duration, shared *Turns) bool {
	l.stream.Lag = lag
	l.Step(now, []*Stream{&l.stream}, Load{Streams: 1, Turns: 1, Shared: shared, Congested: true})
	return l.stream.State == CatchingUp
}

func TestTurnMovesBetweenLoops(t *testing.T) {
	for name, c := range map[string]struct {
		lag         time.Duration // of the second loop's stream; the first has a minute
		firstStalls bool
		after       time.Duration
	}{
		"to a smaller backlog":          {lag: time.Second},
		"from a stream that gains none": {lag: time.Hour, after: turnFor},
		"from a stalled loop":           {lag: time.Hour, firstStalls: true, after: claimsFor + StepEvery},
	} {
		var shared Turns
		first := &sharedLoop{stream: Stream{State: Paused}}
		second := &sharedLoop{stream: Stream{State: Paused}}
		if !first.reads(origin, time.Minute, &shared) {
			t.Fatalf("%s: a free turn is not used", name)
		}
		for waited := time.Duration(0); waited <= c.after; waited += StepEvery {
			if !c.firstStalls {
				first.reads(origin+waited, time.Minute, &shared)
			}
			if got := second.reads(origin+waited, c.lag+waited, &shared); got != (waited == c.after) {
				t.Errorf("%s: after %v the second loop reads: %t", name, waited, got)
			}
		}
		if !c.firstStalls && first.reads(origin+c.after+StepEvery, time.Minute, &shared) {
			t.Errorf("%s: the first loop keeps its turn too", name)
		}
	}
}
