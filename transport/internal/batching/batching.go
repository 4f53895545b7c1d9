// Package batching chooses how long messages are delayed so that they can be handled together. A delay saves
// wake-ups, which matter only at high rates, and adds lag, which matters at any rate.
package batching

import (
	"sync"
	"time"
)

const (
	// window is the period over which a rate is measured.
	window = 100 * time.Millisecond
	// freeRate is the rate, in messages per second, up to which messages are not delayed. A wake-up costs
	// tens of microseconds, so this rate costs about one percent of a core.
	freeRate = 200
	// fullShare is the share of its time from which a busy loop gets the longest delay.
	fullShare = 0.5
	// stallFrom is a time between two turns that traffic above freeRate rarely leaves, unless the process cannot run.
	stallFrom = 4 * time.Second / freeRate
	// shortestDelay is the least delay worth a timer. The runtime rounds a sleep up to about a millisecond.
	shortestDelay = 100 * time.Microsecond
)

// Load measures the rate of a counter. The zero value is ready, and safe for concurrent use.
type Load struct {
	mu    sync.Mutex // guards the other fields
	start time.Time  // start of the current window
	base  uint64     // value of the counter at start
	rate  float64    // messages per second in the previous window
}

// Delay takes the total number of messages so far and returns 0, or half or all of longest,
// depending on the rate. Each step divides the next, so that senders that align their flushes to different
// steps still flush at common times.
func (l *Load) Delay(now time.Time, total uint64, longest time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	count := float64(max(total, l.base) - l.base)
	if elapsed := now.Sub(l.start); elapsed >= window {
		l.start, l.base, l.rate = now, total, count/elapsed.Seconds()
		count = 0
	}
	switch rate := max(l.rate, count/window.Seconds()); {
	case rate <= freeRate:
		return 0
	case rate <= 2*freeRate:
		return longest / 2
	}
	return longest
}

// Usage measures the share of its time that a loop is busy or stalled, as by a CPU quota. The zero value is ready.
// It belongs to that loop.
type Usage struct {
	start time.Time     // start of the current window
	last  time.Time     // the previous turn
	busy  time.Duration // the busy time at last
	used  time.Duration // in the current window
	share float64       // averaged over the latest windows
}

// Shorten takes the total busy time so far, and shortens a delay as far as the loop has time to spare. A shorter
// delay makes the loop busier, so the share settles below fullShare for as long as batching can keep it there.
func (u *Usage) Shorten(now time.Time, busy, delay time.Duration) time.Duration {
	if u.last.IsZero() {
		u.start, u.last = now, now
	}
	if gap := now.Sub(u.last); gap >= stallFrom && delay > 0 {
		u.used += gap
	} else {
		u.used += busy - u.busy
	}
	u.last, u.busy = now, busy
	if elapsed := now.Sub(u.start); elapsed >= window {
		u.start, u.used, u.share = now, 0, (u.share+float64(u.used)/float64(elapsed))/2
	}
	need := min(u.share/fullShare, 1)
	if delay = time.Duration(float64(delay) * need * need); delay < shortestDelay {
		return 0
	}
	return delay
}
