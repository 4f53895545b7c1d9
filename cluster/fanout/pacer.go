package fanout

import (
	"context"
	"sync"
	"time"
)

// pacer is a rate limiter for bytes.
type pacer struct {
	rate int64      // bytes per second, 0 = unlimited; immutable
	mu   sync.Mutex // guards free
	free time.Time  // when all bytes reserved so far will have been sent at that rate
}

// burst is how far senders may run ahead of the rate.
const burst = 50 * time.Millisecond

// wait reserves n bytes and blocks until they may be sent.
func (p *pacer) wait(ctx context.Context, n int) error {
	if p.rate == 0 {
		return ctx.Err()
	}
	p.mu.Lock()
	now := time.Now()
	if p.free.Before(now) {
		p.free = now
	}
	p.free = p.free.Add(time.Duration(float64(n) / float64(p.rate) * float64(time.Second)))
	ahead := p.free.Sub(now) - burst
	p.mu.Unlock()
	if ahead <= 0 {
		return ctx.Err()
	}
	return sleep(ctx, ahead)
}
