package routing

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxDrain bounds a drain whose engines keep working. The stop timeouts in deploy cover it.
	MaxDrain = 30 * time.Minute
	// maxStartWait bounds how long requests wait for the first fleet.
	maxStartWait = 5 * time.Second
	// stallTimeouts is Config.StallTimeout in probe timeouts.
	stallTimeouts = 15
	// cutWait is the time in which the requests that a drain cuts can end, and write their lines of the access log.
	cutWait = 2 * time.Second
)

var errIndexStopped = errors.New("the router is stopping, and its node has stopped")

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

	stopReports  func()      // set by Core.Report, before any drain
	indexStopped atomic.Bool // see Config.DrainStopsIndex
	cut          atomic.Bool // the drain has given up
}

// NoteProgress records that bytes of a request or a response have passed.
func (c *Core) NoteProgress() {
	if !c.activity.moved.Load() { // spares the cores a shared write for each chunk
		c.activity.moved.Store(true)
	}
}

// Drain calls Config.OnDrain, and waits until finished is closed. If it gives up before, it calls cut. With a limit,
// it gives up after that time. With 0, it does when no request has advanced for Config.StallTimeout, or after MaxDrain.
func (c *Core) Drain(limit time.Duration, finished <-chan struct{}, cut func()) {
	if c.cfg.OnDrain != nil {
		go c.beginDrain()
	}
	if !c.awaitRequests(limit, finished) {
		c.activity.cut.Store(true)
		cut()
		await(c.ctx, finished, cutWait)
	}
}

// beginDrain first ends the router's use of a node that will stop. A routed request needs no index, and the few that
// are not routed yet get no scores.
func (c *Core) beginDrain() {
	c.AwaitStart(c.ctx)
	if c.cfg.DrainStopsIndex {
		c.activity.indexStopped.Store(true)
		c.activity.stopReports()
	}
	c.cfg.OnDrain()
}

// awaitRequests reports false if it gives up.
func (c *Core) awaitRequests(limit time.Duration, finished <-chan struct{}) bool {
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

// advancing reports whether bytes have passed since its last call, or an engine works on a request. Silence alone is
// no stall: an engine holds a stream back while the request is preempted, or while it parses a long tool call.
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
