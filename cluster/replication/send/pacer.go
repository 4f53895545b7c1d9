package send

import (
	"sync"
	"time"
)

// pacer limits the bytes of all resyncs to a rate.
type pacer struct {
	rate int64 // bytes per second, 0 = unlimited; immutable

	mu   sync.Mutex
	free time.Time // when all bytes reserved so far will have been sent at that rate; guarded by mu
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
