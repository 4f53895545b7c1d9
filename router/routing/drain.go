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
	// stallTimeouts is Config.StallTimeout, as a number of probe timeouts.
	stallTimeouts = 15
	// cutWait is how long the requests that a drain has cut off get to end, and to write their lines of the access
	// log.
	cutWait = 2 * time.Second
)

var errIndexStopped = errors.New("the router is stopping, and its node has stopped")

// StallTimeout returns the silence after which a request is given up, if nothing shows that its engine works on it.
func (c *Config) StallTimeout() time.Duration { return stallTimeouts * c.ProbeTimeout }

// AwaitStart waits until the router has asked the index for its workers and each static engine for its settings,
// for at most maxStartWait. Requests that arrive during a restart would otherwise be refused.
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
	indexStopped atomic.Bool // see Config.OwnNode
	cut          atomic.Bool // the drain has given up
}

// NoteProgress records that bytes of a request or a response have passed.
func (c *Core) NoteProgress() {
	if !c.activity.moved.Load() { // checking first avoids a write to shared memory for each chunk
		c.activity.moved.Store(true)
	}
}

// Drain calls Config.OnDrain, and waits for the requests in flight until finished is closed. If Drain gives up
// before that, it calls cut. With a positive limit, it gives up after that time. With a limit of 0, it gives up
// when no request has advanced for Config.StallTimeout, or after MaxDrain.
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

// beginDrain calls Config.OnDrain. If that stops the router's node, beginDrain first ends the router's use of the
// node. A routed request needs no index, and the few requests that are not routed yet get no scores.
func (c *Core) beginDrain() {
	c.AwaitStart(c.ctx)
	if c.cfg.OwnNode {
		c.activity.indexStopped.Store(true)
		c.activity.stopReports()
	}
	c.cfg.OnDrain()
}

// awaitRequests waits as Drain describes, and reports false if it gives up.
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

// advancing reports whether bytes have passed since its last call, a request waits for its turn, or an engine still
// works on a request. Silence alone is no stall, because an engine holds a stream back while the request is preempted,
// or while the engine parses a long tool call.
func (c *Core) advancing() bool {
	if c.activity.moved.Swap(false) || c.scheduler.Waiting() != nil {
		return true
	}
	for a := range c.activity.attempts.Range {
		if a.(*Attempt).engineWorks() {
			return true
		}
	}
	return false
}

// engineWorks reports whether a silent attempt can still expect output. A full engine fails a rank's test just as
// a hung one does, so a failed test counts only against a response that has already begun. Any goroutine may call
// engineWorks.
func (a *Attempt) engineWorks() bool {
	if a.awaitsClient.Load() || a.EngineFrozen() {
		return false
	}
	return !a.hasOutput.Load() || !a.route.core.scheduler.Stalled(a.booking)
}

// AwaitsClient says whether the front end waits for the client instead of the engine. Any goroutine may call it.
func (a *Attempt) AwaitsClient(waits bool) { a.awaitsClient.Store(waits) }

// Relayed records a chunk that the engine has sent on a WebSocket. Pings do not count as progress, because an idle
// session has them too. Any goroutine may call Relayed.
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
