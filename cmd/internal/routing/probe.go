package routing

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/routing/engineapi"
)

// An engine's output proves its health, so only silent engines are probed:
//
//	with requests in flight, or ejected   every probe interval
//	idle                                  every idleInterval, and before its next request
//
// The probe before a request keeps requests from an engine that fell sick while idle, so the idle
// interval only delays the log, the metrics and the reports.
const (
	idleIntervals = 5
	// idleProbes bounds the probes of idle engines per probe interval, in a fleet of any size.
	idleProbes = 64
	// generateTimeouts is the number of probe timeouts given to a probe that generates a token.
	generateTimeouts = 15
	// ticksPerInterval is the resolution of the schedule.
	ticksPerInterval = 4
	maxProbeWait     = 500 * time.Millisecond
)

func (c *Core) idleInterval(engines int) time.Duration {
	return c.cfg.ProbeInterval * time.Duration(max(idleIntervals, engines/idleProbes))
}

// watchLocked reads a new engine's models, and schedules its first probe. A large fleet's probes
// are spread over the idle interval.
func (c *Core) watchLocked(e *engine, engines int) {
	spread := c.cfg.ProbeInterval * time.Duration(max(engines/idleProbes-1, 0))
	e.ctx, e.stop = context.WithCancel(c.ctx)
	c.relistLocked(e)
	e.probed = c.now() - c.idleInterval(engines) + c.cfg.ProbeInterval + rand.N(spread+1)
	e.listed = e.probed
}

// supervise starts the probes that are due, until ctx ends.
func (c *Core) supervise(ctx context.Context) {
	for sleep(ctx, c.cfg.ProbeInterval/ticksPerInterval) {
		c.mu.Lock()
		now := c.now()
		c.countPeersLocked()
		for _, e := range c.tokenizers { // no request waits for their probes
			c.superviseLocked(e, now, c.cfg.ProbeInterval, c.idleInterval(0))
		}
		if f := c.fleet.Load(); f != nil {
			idle := c.idleInterval(len(f.servers))
			for _, e := range f.servers {
				interval := idle
				if e.requests > 0 || e.health.out != "" {
					interval = c.cfg.ProbeInterval
				}
				c.superviseLocked(e, now, interval, idle)
			}
			for _, t := range f.all {
				c.superviseRankLocked(t, now)
			}
		}
		c.mu.Unlock()
	}
}

// superviseLocked reads an idle engine's models right after a probe, on the same connection.
func (c *Core) superviseLocked(e *engine, now, interval, idle time.Duration) {
	answered := e.answered.get()
	switch silent := answered == 0 || now-answered >= interval || e.health.out != ""; {
	case silent && now-e.probed >= interval:
		c.probeLocked(e, now, now-e.listed >= idle*3/2)
	case now-e.listed >= idle*5/2:
		c.relistLocked(e)
	}
}

// awaitedProbeLocked returns the end of the probe that a request to e must wait for, or nil.
func (c *Core) awaitedProbeLocked(e *engine, now time.Duration) <-chan struct{} {
	if now-e.answered.get() <= c.cfg.ProbeInterval+c.cfg.ProbeInterval/ticksPerInterval || e.health.standing(now) != inService {
		return nil
	}
	if c.probeLocked(e, now, false); e.probing != nil {
		e.ailing().doubt(now + c.probeWait())
	}
	return e.probing
}

// probeWait is how long a request waits for a probe before it goes to another engine.
func (c *Core) probeWait() time.Duration { return min(c.cfg.ProbeTimeout/4, maxProbeWait) }

func (c *Core) probeLocked(e *engine, now time.Duration, thenList bool) {
	if e.probing != nil || e.ctx.Err() != nil {
		return
	}
	e.probing, e.probed = make(chan struct{}), now
	c.running.Go(func() {
		err := c.quickCheck(e)
		c.mu.Lock()
		defer c.mu.Unlock()
		close(e.probing)
		if e.probing, e.health.doubtAt = nil, 0; e.ctx.Err() == nil {
			c.probedLocked(e, err, thenList)
		}
	})
}

// probedLocked ejects an engine that failed its probe, and restores one whose ejection is over.
func (c *Core) probedLocked(e *engine, err error, thenList bool) {
	now, h := c.now(), &e.health
	e.frozen.Store(errors.Is(err, context.DeadlineExceeded))
	if !unhealthy(err) && e.noReady.Load() {
		if thenList || e.deepFail.Load() {
			c.deepCheckLocked(e)
		}
		if e.deepFail.Load() {
			err = errors.New("GET /health failed")
		}
	}
	if h.probeFail = unhealthy(err); h.probeFail {
		c.ejectLocked(e, reasonProbe, err)
		return
	}
	e.answered.set(now)
	if h.out != "" && now >= h.outUntil {
		h.restore(now)
		c.log.Info("engine is back in service", "engine", e.url.String())
		thenList = true // it may have restarted with other adapters
		c.recheck(e)
	}
	if thenList || len(e.models()) == 0 {
		c.relistLocked(e)
	}
}

// quickCheck avoids SGLang's /health, which waits for a generated token and passes while
// generation is paused.
func (c *Core) quickCheck(e *engine) error {
	if !e.isSGLang() {
		e.noReady.Store(false)
		return c.check(e, "/health", 1)
	}
	if !e.noReady.Load() {
		err := c.check(e, "/ready", 1)
		if status := engineapi.StatusOf(err); status != http.StatusNotFound && status != http.StatusUnauthorized {
			return err
		}
		e.noReady.Store(true)
	}
	return c.check(e, "/v1/models", 1)
}

func (c *Core) deepCheckLocked(e *engine) {
	if e.deep {
		return
	}
	e.deep = true
	c.running.Go(func() {
		failed := unhealthy(c.check(e, "/health", generateTimeouts))
		c.mu.Lock()
		defer c.mu.Unlock()
		if e.deep = false; !e.deepFail.Swap(failed) && failed {
			c.probeLocked(e, c.now(), false)
		}
	})
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// recordAddress notes the IP address behind a host name. Gateways need it as the destination.
func recordAddress(ctx context.Context, e *engine) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		if address, err := netip.ParseAddrPort(info.Conn.RemoteAddr().String()); err == nil {
			e.address.Store(&address)
		}
	}})
}

func (c *Core) check(e *engine, path string, timeouts time.Duration) error {
	ctx, cancel := context.WithTimeout(recordAddress(e.ctx, e), timeouts*c.cfg.ProbeTimeout)
	defer cancel()
	return c.api(e, c.EngineAuthorization()).Check(ctx, path, nil)
}

// unhealthy accepts a 4xx status: an engine without the route or our key is still alive.
func unhealthy(err error) bool {
	status := engineapi.StatusOf(err)
	return err != nil && (status == 0 || status >= http.StatusInternalServerError)
}

func (c *Core) ejectLocked(e *engine, reason string, cause error) {
	if e.health.out != "" {
		return
	}
	delay := e.ailing().eject(c.now(), c.cfg.ProbeInterval, reason, cause)
	c.reportSoon()
	c.metrics.ejections.WithLabelValues(reason).Inc()
	c.log.Warn("engine is out of service", "engine", e.url.String(), "reason", reason, "error", cause, "at_least", delay)
}
