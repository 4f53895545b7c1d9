package fanout

import (
	"context"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// pacer limits the bytes of all resyncs to a rate, and to the CPU time that other work leaves.
type pacer struct {
	rate int64 // bytes per second, 0 = unlimited; immutable

	mu        sync.Mutex // guards the fields below
	free      time.Time  // when all bytes reserved so far will have been sent at that rate
	rested    time.Time  // when the latest rest ends
	unchecked int        // bytes since the latest check for CPU
}

const (
	// burst is how far senders may run ahead of the rate.
	burst = 50 * time.Millisecond
	// Goroutines have no priorities, so resyncs that use every processor delay each step of a query. After checkBytes,
	// one sleeps for checkSleep. If it wakes later than timerSlack, all rest for restFactor times the excess, and
	// for at most maxRest.
	checkBytes                      = 512 << 10
	checkSleep, timerSlack, maxRest = time.Millisecond, time.Millisecond, 50 * time.Millisecond
	restFactor                      = 8
)

// wait reserves n bytes and blocks until they may be sent.
func (p *pacer) wait(ctx context.Context, n int) error {
	delay, check := p.reserve(time.Now(), n)
	if check {
		delay = max(delay, checkSleep)
		defer func(due time.Time) { p.woke(due, time.Now()) }(time.Now().Add(delay))
	}
	if delay <= 0 {
		return ctx.Err()
	}
	return transport.Sleep(ctx, delay)
}

func (p *pacer) reserve(now time.Time, n int) (delay time.Duration, check bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free.Before(now) {
		p.free = now
	}
	if p.rate > 0 {
		p.free = p.free.Add(time.Duration(float64(n) / float64(p.rate) * float64(time.Second)))
	}
	if p.unchecked += n; p.unchecked >= checkBytes {
		p.unchecked, check = 0, true
	}
	return max(p.free.Sub(now)-burst, p.rested.Sub(now)), check
}

// woke records the end of a check's sleep.
func (p *pacer) woke(due, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if until := now.Add(min(restFactor*(now.Sub(due)-timerSlack), maxRest)); until.After(p.rested) {
		p.rested = until
	}
}
