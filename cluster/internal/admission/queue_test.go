package admission

import (
	"cmp"
	"slices"
	"testing"
	"time"
)

// fleet is a fluid model: every stream sends one second of events per second, and those that are read share the
// capacity equally.
type fleet struct {
	queue   Queue
	now     time.Duration
	streams []*Stream
	slow    map[*Stream]bool // their own path carries half of their rate
	load    Load
}

func newFleet(n int, congested bool) *fleet {
	f := &fleet{now: origin, slow: map[*Stream]bool{}, load: Load{Streams: n, Congested: congested}}
	for range n {
		f.streams = append(f.streams, &Stream{Arriving: true})
	}
	return f
}

// run returns the lowest share of the streams that were within MarkFrom. capacity is relative to the demand.
func (f *fleet) run(d time.Duration, capacity float64) (current float64) {
	current = 1
	for end := f.now + d; f.now < end; f.now += StepEvery {
		var read, watched []*Stream
		for _, s := range f.streams {
			if s.Lag += StepEvery; s.State != Paused {
				read = append(read, s)
			}
		}
		slices.SortStableFunc(read, func(a, b *Stream) int { return cmp.Compare(a.Lag, b.Lag) })
		left := time.Duration(capacity * float64(len(f.streams)) * float64(StepEvery))
		f.load.CaughtUp = 0
		for i, s := range read {
			got := min(s.Lag, left/time.Duration(len(read)-i))
			if f.slow[s] {
				got = min(got, StepEvery/2)
			}
			s.Lag, left = s.Lag-got, left-got
			if s.State != Admitted && s.Lag < CurrentWithin {
				f.load.CaughtUp++
			}
		}
		marked := 0.0
		for _, s := range f.streams {
			if s.Lag < CurrentWithin {
				*s = Stream{Lag: s.Lag, Arriving: true, Watched: f.now}
				continue
			}
			if watched = append(watched, s); s.Lag >= MarkFrom {
				marked++
			}
		}
		f.load.Turns = Pressure{Level: f.load.Level}.CatchUpLimit(len(f.streams), 1)
		f.load.Level = f.queue.Step(f.now, watched, f.load).Streams
		current = min(current, 1-marked/float64(len(f.streams)))
	}
	return current
}

func TestFullNodeKeepsMostStreamsCurrentAndRecovers(t *testing.T) {
	for _, n := range []int{8, 64, 500, 2500} {
		for _, congested := range []bool{false, true} {
			f := newFleet(n, congested)
			f.run(10*time.Second, 1/1.3)
			if got := f.run(30*time.Second, 1/1.3); got < 0.5 {
				t.Errorf("%d streams, congested %v: only %.2f stay current", n, congested, got)
			}
			f.run(40*time.Second, 2)
			if got := f.run(time.Second, 2); got < 1 || f.load.Level != Clear {
				t.Errorf("%d streams, congested %v: %.2f are current at level %v with spare capacity", n, congested, got, f.load.Level)
			}
		}
	}
}

func TestRecoveryFromCongestionDoesNotGrowWithTheFleet(t *testing.T) {
	recovery := func(streams int) (took time.Duration) {
		f := newFleet(streams, true)
		f.run(3*time.Second, 0)
		for f.run(StepEvery, 10) < 1 && took < MaxDebt {
			took += StepEvery
		}
		return took
	}
	if small, large := recovery(500), recovery(5000); small == 0 || large > small*5/4 {
		t.Errorf("5,000 streams are current after %v, and 500 after %v", large, small)
	}
}

func TestSlowEnginesDoNotKeepTheTurns(t *testing.T) {
	f := newFleet(64, false)
	for _, s := range f.streams[:8] {
		f.slow[s] = true
	}
	debtor := f.streams[8]
	debtor.State, debtor.Lag = Paused, 10*time.Minute
	if f.run(30*time.Second, 2); debtor.State != Admitted {
		t.Errorf("the stream still lags by %v", debtor.Lag)
	}
}

func TestStarvedNodeReadsOnlyForAHandover(t *testing.T) {
	urgent, other := &Stream{Lag: time.Minute, State: Paused, Urgent: true}, &Stream{Lag: time.Second, State: CatchingUp}
	var q Queue
	q.Step(origin, []*Stream{other, urgent}, Load{Streams: 100, Level: Starved})
	if urgent.State != CatchingUp || other.State != Paused {
		t.Errorf("states %v and %v", urgent.State, other.State)
	}
	if got := q.Spare(30, 100); got != 5 {
		t.Errorf("%d of 30 current streams are paused, want 5", got)
	}
}

func TestBacklogThatFailsOverLeavesItsTurn(t *testing.T) {
	for name, c := range map[string]struct {
		first Stream
		read  bool
	}{
		"fails over":      {Stream{Lag: time.Second}, false},
		"is handed over":  {Stream{Lag: time.Second, Urgent: true}, true},
		"has waited long": {Stream{Lag: awaitFailover}, true},
	} {
		first, second := c.first, Stream{Lag: time.Minute, State: Paused}
		first.State, first.FailsOver = Paused, true
		new(Queue).Step(origin, []*Stream{&first, &second}, Load{Streams: 2, Turns: 1})
		if (first.State == CatchingUp) != c.read || second.State == first.State {
			t.Errorf("%s: states %v and %v", name, first.State, second.State)
		}
	}
}
