package transporttest

import (
	"encoding/binary"
	"sync/atomic"
	"testing"
	"time"
)

func bigEndian(b []byte) uint64 { return binary.BigEndian.Uint64(b) }

// countdown waits for a fixed number of events. It is safe for concurrent use.
type countdown struct {
	left atomic.Int64  // events still missing
	zero chan struct{} // closed when left reaches 0
}

func newCountdown(n int64) *countdown {
	c := &countdown{zero: make(chan struct{})}
	c.left.Store(n)
	return c
}

func (c *countdown) done() {
	if c.left.Add(-1) == 0 {
		close(c.zero)
	}
}

// await waits until the count reaches zero, and fails the test after waitTimeout. It calls retry, if not nil,
// at intervals that grow from 50 ms to 2 s.
func (c *countdown) await(t testing.TB, what string, retry func()) {
	t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	// The interval grows, because probes to many peers can starve the handshakes that are awaited.
	interval := 50 * time.Millisecond
	tick := time.NewTimer(interval)
	defer tick.Stop()
	for {
		select {
		case <-c.zero:
			return
		case <-tick.C:
			if retry != nil {
				retry()
			}
			interval = min(2*interval, 2*time.Second)
			tick.Reset(interval)
		case <-deadline.C:
			t.Fatalf("waited %v for %s: %d are missing", waitTimeout, what, c.left.Load())
		}
	}
}
