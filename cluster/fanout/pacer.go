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

// burst is how far senders may run ahead of the rate.
const burst = 50 * time.Millisecond

// reserve returns the delay after which the rate allows n further bytes.
func (p *pacer) reserve(now time.Time, n int) time.Duration {
	if p.rate == 0 {
		return 0
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.free.Before(now) {
		p.free = now
	}
	p.free = p.free.Add(time.Duration(float64(n) / float64(p.rate) * float64(time.Second)))
	return p.free.Sub(now) - burst
}

// Goroutines have no priorities, so resyncs that use every processor delay each step of a query. After checkBytes,
// one sleeps for checkSleep. If it wakes later than timerSlack, all rest for restFactor times the excess, and
// for at most maxRest.
const (
	checkBytes = 512 << 10
	checkSleep = time.Millisecond
	timerSlack = time.Millisecond
	restFactor = 8
	maxRest    = 50 * time.Millisecond
)

// yield blocks until other work leaves CPU time for n further bytes.
func (p *pacer) yield(ctx context.Context, n int) error {
	delay, check := p.count(time.Now(), n)
	if check {
		delay = max(delay, checkSleep)
		due := time.Now().Add(delay)
		defer func() { p.woke(due, time.Now()) }()
	}
	return transport.Sleep(ctx, delay)
}

// count returns the remainder of the current rest, and whether n further bytes are due for a check.
func (p *pacer) count(now time.Time, n int) (delay time.Duration, check bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unchecked += n
	check = p.unchecked >= checkBytes
	if check {
		p.unchecked = 0
	}
	return p.rested.Sub(now), check
}

// woke records the end of a check's sleep.
func (p *pacer) woke(due, now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if until := now.Add(min(restFactor*(now.Sub(due)-timerSlack), maxRest)); until.After(p.rested) {
		p.rested = until
	}
}
