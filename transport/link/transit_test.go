package link

import (
	"testing"
	"time"
)

const second = clock(time.Second)

func TestBurstThatEndsFreshCountsAsLate(t *testing.T) {
	var tr transit
	tr.note(10*second, 1, 50*second)
	tr.note(13*second, 1, 53*second)
	tr.note(14*second, 2, 7*second)
	if _, _, at := tr.state(14 * second); at != 0 {
		t.Errorf("silence or a restart counts as late at %v", at)
	}
	tr.note(17*second, 2, 8*second)
	tr.note(17*second, 2, 10*second)
	if delay, _, at := tr.state(17 * second); at != 17*second || delay != 0 {
		t.Errorf("after a burst: late at %v, delay %v", at, delay)
	}
}

// play sends a message every interval for a minute. It returns the highest and the last confirmed delay, and when
// a message was last late.
func play(interval clock, stamp, queue func(now clock) clock) (highest, last, lateAt clock) {
	const distance = 50 * time.Millisecond
	var tr transit
	var respondAt clock
	for now := 100 * second; now < 160*second; now += time.Millisecond {
		if now == respondAt {
			tr.onRoundTrip(now, true)
		}
		if now%interval == 0 && tr.note(now, 1, stamp(now-queue(now))) {
			respondAt = now + distance + queue(now).Round(time.Millisecond)
		}
		last, _, lateAt = tr.state(now)
		highest = max(highest, last)
	}
	return highest, last, lateAt
}

func TestClocksAndDistanceAreNoDelay(t *testing.T) {
	for name, stamp := range map[string]func(clock) clock{
		"5 hours ahead": func(now clock) clock { return now + 5*time.Hour },
		"10 % slow":     func(now clock) clock { return now * 9 / 10 },
		"10 % fast":     func(now clock) clock { return now * 11 / 10 },
		"0.6 s at 83 ms a second": func(now clock) clock {
			return now - min(max(now-110*second, 0)/12, 600*time.Millisecond)
		},
		"steps back, 10 % fast": func(now clock) clock { return now*11/10 - now/(10*second)*second },
		"steps back":            func(now clock) clock { return now - now/(10*second)*second },
		"steps forward":         func(now clock) clock { return now + now/(10*second)*second },
	} {
		for _, interval := range []clock{20 * time.Millisecond, 500 * time.Millisecond} {
			if highest, _, lateAt := play(interval, stamp, func(clock) clock { return 0 }); highest > 50*time.Millisecond || lateAt != 0 {
				t.Errorf("%s, a message every %v: a delay of %v, late at %v", name, interval, highest, lateAt)
			}
		}
	}
}

func TestSlowlyGrowingQueueIsMeasured(t *testing.T) {
	queue := func(now clock) clock { return min((now-100*second)/25, 2*second) }
	if _, last, _ := play(20*time.Millisecond, func(now clock) clock { return now }, queue); last < 1900*time.Millisecond || last > 2*second {
		t.Errorf("a delay of %v, want 2 s", last)
	}
}

func TestLastingQueueCountsAsLate(t *testing.T) {
	queue := func(now clock) clock { return min(max(now-110*second, 0)/10, 2*lateFrom) }
	if _, _, lateAt := play(20*time.Millisecond, func(now clock) clock { return now }, queue); lateAt < 159*second {
		t.Errorf("last late at %v, want at the end", lateAt)
	}
}

func TestResumedConnectionStaysOldUntilItsBacklogHasArrived(t *testing.T) {
	const step = 100 * time.Millisecond
	var tr transit
	tr.note(10*second, 1, 10*second)
	// After 2 s of silence, the backlog arrives at twice the pace at which it was sent.
	for now, sent := 12*second, 10*second; sent <= now; now, sent = now+step, sent+2*step {
		tr.note(now, 1, sent)
		if age := tr.age(now); age != now-sent {
			t.Fatalf("at %v: an age of %v, want %v", now, age, now-sent)
		}
	}
}

func TestClockStepAddsNoAge(t *testing.T) {
	const idle = 500 * time.Millisecond
	for _, roundTrip := range []clock{time.Millisecond, 150 * time.Millisecond} {
		var tr transit
		tr.note(10*second, 1, 70*second)
		for now := 10*second + idle; now < 30*second; now += idle {
			asked := tr.note(now, 1, now)
			if age := tr.age(now + roundTrip); age >= 2*idle {
				t.Fatalf("round trips of %v: an age of %v at %v", roundTrip, age, now)
			}
			if asked {
				tr.onRoundTrip(now+roundTrip, true)
			}
		}
	}
}
