package transport

import (
	"context"
	"sync"
	"time"
)

// Load and LoopUsage choose how long messages are delayed so that they can be handled together. A delay saves
// wake-ups, which matter only at high rates, and adds lag, which matters at any rate.
const (
	// loadWindow is the period over which a rate is measured.
	loadWindow = 100 * time.Millisecond
	// freeRate is the rate, in messages per second, up to which messages are not delayed. A wake-up costs
	// tens of microseconds, so this rate costs about one percent of a core.
	freeRate = 200
	// fullShare is the share of its time from which a busy loop gets the longest delay.
	fullShare = 0.5
	// stallFrom is a time between two turns that traffic above freeRate rarely leaves, unless the process cannot run.
	stallFrom = 4 * time.Second / freeRate
	// shortestDelay is the least delay worth a timer. The runtime rounds a sleep up to about a millisecond.
	shortestDelay = 100 * time.Microsecond

	// LongestPeriod is that at which a busy member reads its streams and sends their frames.
	LongestPeriod = 20 * time.Millisecond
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
	if elapsed := now.Sub(l.start); elapsed >= loadWindow {
		l.start, l.base, l.rate = now, total, count/elapsed.Seconds()
		count = 0
	}
	switch rate := max(l.rate, count/loadWindow.Seconds()); {
	case rate <= freeRate:
		return 0
	case rate <= 2*freeRate:
		return longest / 2
	}
	return longest
}

// LoopUsage measures the share of its time that a loop is busy or stalled, as by a CPU quota. The zero value is ready.
// It belongs to that loop.
type LoopUsage struct {
	start time.Time     // start of the current window
	last  time.Time     // the previous turn
	busy  time.Duration // the busy time at last
	used  time.Duration // in the current window
	share float64       // averaged over the latest windows

	paused   time.Duration // the period that Pace has chosen since last; such a pause is no stall
	cpuStart time.Time     // start of the current window of Pace
	cpuBase  time.Duration // the CPU time at cpuStart
	cpuShare float64       // of the whole process, averaged like share
}

// Shorten takes the total busy time so far, and shortens a delay as far as the loop has time to spare. A shorter
// delay makes the loop busier, so the share settles below fullShare for as long as batching can keep it there.
func (u *LoopUsage) Shorten(now time.Time, busy, delay time.Duration) time.Duration {
	if u.last.IsZero() {
		u.start, u.last = now, now
	}
	if gap := now.Sub(u.last) - u.paused; gap >= stallFrom && delay > 0 {
		u.used += gap
	} else {
		u.used += busy - u.busy
	}
	u.last, u.busy = now, busy
	u.paused = 0
	if elapsed := now.Sub(u.start); elapsed >= loadWindow {
		u.start, u.used, u.share = now, 0, (u.share+float64(u.used)/float64(elapsed))/2
	}
	if delay = neededPart(delay, u.share); delay < shortestDelay {
		return 0
	}
	return delay
}

// neededPart returns how much of the longest delay a busy share calls for.
func neededPart(longest time.Duration, share float64) time.Duration {
	need := min(share/fullShare, 1)
	return time.Duration(float64(longest) * need * need)
}

// CPUMeter returns the CPU time of the process so far, and the cores that it may use now.
type CPUMeter func() (used time.Duration, cores float64)

// Pace follows Shorten in a loop that feeds other nodes. It doubles their shortest period, up to LongestPeriod, as far
// as the loop or the process lacks spare CPU. Every result divides the next, so busy and idle nodes stay in step.
//
// The process counts too, because each turn also wakes lanes and links, which compete with the queries.
// Without a meter, only the loop counts.
func (u *LoopUsage) Pace(now time.Time, period time.Duration, process CPUMeter) time.Duration {
	if elapsed := now.Sub(u.cpuStart); elapsed >= loadWindow && process != nil {
		cpu, cores := process()
		u.cpuShare = (u.cpuShare + float64(cpu-u.cpuBase)/float64(elapsed)/cores) / 2
		u.cpuStart = now
		u.cpuBase = cpu
	}
	needed := neededPart(LongestPeriod, max(u.share, u.cpuShare))
	for 2*period <= needed {
		period *= 2
	}
	u.paused = period
	return period
}

// UntilTogether returns the time until the next multiple of every on the wall clock. Nodes use it to align
// periodic work, so that each wakes once for the messages of many peers. Correctness must not depend on it,
// because wall clocks may be wrong and may jump.
func UntilTogether(now time.Time, every time.Duration) time.Duration {
	return every - time.Duration(now.UnixNano())%every
}

// UntilNextRound is UntilTogether for work that has just run, and so waits for at least half of every. An idle
// process whose periodic work uses it wakes once for all of that.
func UntilNextRound(now time.Time, every time.Duration) time.Duration {
	return every/2 + UntilTogether(now.Add(every/2), every)
}

// Sleep waits for d. It returns the error of ctx if that ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return nil
	}
}

// WhileSlow runs work in another goroutine, and returns when that has ended. Until then it calls meanwhile after each
// interval.
func WhileSlow(interval time.Duration, work, meanwhile func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		work()
	}()
	for {
		select {
		case <-done:
			return
		case <-time.After(interval):
			meanwhile()
		}
	}
}
