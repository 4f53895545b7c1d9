package routing

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxDrain bounds a drain whose requests keep advancing. The stop timeouts in deploy cover it.
	MaxDrain = 30 * time.Minute
	// maxStartWait bounds how long requests wait for the first fleet.
	maxStartWait = 5 * time.Second
	// stallTimeouts is Config.StallTimeout in probe timeouts.
	stallTimeouts = 15
)

// StallTimeout returns the silence after which a request is given up, if nothing shows that its engine works on it.
func (c *Config) StallTimeout() time.Duration { return stallTimeouts * c.ProbeTimeout }

// AwaitStart returns once the worker list and the static engines have been asked once. The requests that arrive
// during a restart would otherwise be refused.
func (c *Core) AwaitStart(ctx context.Context) {
	select {
	case <-c.watcher.settled:
	default:
		await(ctx, c.watcher.settled, time.Until(c.created.Add(maxStartWait)))
	}
}

// activity is what a drain needs to know of the requests in flight.
type activity struct {
	attempts sync.Map    // the set of *Attempt that have not ended
	moved    atomic.Bool // bytes of a request or a response have passed since the drain last polled
}

// NoteProgress records that bytes of a request or a response have passed.
func (c *Core) NoteProgress() {
	if !c.activity.moved.Load() { // spares the cores a shared write for each chunk
		c.activity.moved.Store(true)
	}
}

// Drain waits until finished is closed, and reports false if it gave up before. With a limit, it gives up after
// that time. With 0, it does when no request has advanced for Config.StallTimeout, or after MaxDrain.
func (c *Core) Drain(limit time.Duration, finished <-chan struct{}) bool {
	longest := cmp.Or(limit, MaxDrain)
	c.log.Info("waiting for the requests in flight; the same signal once more ends the process at once", "at_most", longest)
	deadline := time.After(longest)
	for lastProgress := time.Now(); ; {
		select {
		case <-finished:
			return true
		case <-deadline:
			c.log.Warn("cutting requests that did not finish in time; raise --drain", "after", longest)
			return false
		case <-time.After(c.cfg.ProbeTimeout):
		}
		switch {
		case limit > 0 || c.advancing():
			lastProgress = time.Now()
		case time.Since(lastProgress) >= c.cfg.StallTimeout():
			c.log.Warn("cutting requests whose engine or client has stalled", "after", c.cfg.StallTimeout())
			return false
		}
	}
}

// advancing reports whether bytes have passed since its last call, or an engine works on a request.
func (c *Core) advancing() bool {
	if c.activity.moved.Swap(false) {
		return true
	}
	for a := range c.activity.attempts.Range {
		if a.(*Attempt).engineWorks() {
			return true
		}
	}
	return false
}

// engineWorks reports whether a silent attempt can expect output. A full engine fails a rank's test as a hung one
// does, so the test counts only against a response that has begun. Any goroutine may call it.
func (a *Attempt) engineWorks() bool {
	if a.awaitsClient.Load() || a.EngineFrozen() {
		return false
	}
	return !a.hasOutput.Load() || !a.route.core.scheduler.Stalled(a.booking)
}

// AwaitsClient says whether the front end waits for the client instead of the engine. Any goroutine may call it.
func (a *Attempt) AwaitsClient(waits bool) { a.awaitsClient.Store(waits) }

// Relayed records a chunk from the engine of a WebSocket. Pings do not count, because an idle session has them too.
// Any goroutine may call it.
func (a *Attempt) Relayed(chunk []byte) {
	const controlBit = 0x08 // of a frame's opcode; the next byte is the length
	isControlFrame := len(chunk) >= 2 && chunk[0]&controlBit != 0 && len(chunk) == 2+int(chunk[1])
	if len(chunk) > 0 && !isControlFrame {
		a.route.core.NoteProgress()
	}
}

// noteOutput records a chunk of any response.
func (a *Attempt) noteOutput(chunk []byte) {
	if a.status == http.StatusSwitchingProtocols {
		a.Relayed(chunk)
	} else if len(chunk) > 0 {
		a.route.core.NoteProgress()
	}
}
