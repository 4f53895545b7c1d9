package routing

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cmd/internal/engineapi"
)

const (
	// modelsEvery is the number of probe intervals between two reads of a model list.
	modelsEvery = 5
	// generateTimeouts is the number of probe timeouts given to a probe that generates a token.
	generateTimeouts = 15
)

// engine is one HTTP server. It persists across refreshes of the fleet.
type engine struct {
	url           *url.URL
	tokenizerOnly bool
	stop          context.CancelFunc // ends its probes
	health        health             // guarded by Core.mu

	cards    atomic.Pointer[[]engineapi.Model]
	address  atomic.Pointer[netip.AddrPort] // nil until a host name has been resolved
	frozen   atomic.Bool                    // the last probe timed out
	deepFail atomic.Bool                    // SGLang's last /health failed
	traits   tokenizerTraits
}

func newEngine(u *url.URL) *engine {
	e := &engine{url: u}
	e.cards.Store(new([]engineapi.Model))
	if address, err := netip.ParseAddrPort(u.Host); err == nil {
		e.address.Store(&address)
	}
	return e
}

func (e *engine) models() []engineapi.Model { return *e.cards.Load() }

func (e *engine) lists(name string) bool {
	return slices.ContainsFunc(e.models(), func(m engineapi.Model) bool { return m.ID == name })
}

// baseModel returns the first listed model that is not an adapter.
func (e *engine) baseModel() engineapi.Model {
	for _, m := range e.models() {
		if m.Parent == "" {
			return m
		}
	}
	return engineapi.Model{}
}

func (e *engine) isSGLang() bool { return e.baseModel().Owner == "sglang" }

// watch probes an engine and lists its models until ctx ends or e.stop is called.
func (c *Core) watch(ctx context.Context, running *sync.WaitGroup, e *engine) {
	ctx, e.stop = context.WithCancel(ctx)
	running.Go(func() {
		for c.listModels(ctx, e); sleep(ctx, modelsEvery*c.cfg.ProbeInterval); c.listModels(ctx, e) {
			if e.isSGLang() {
				e.deepFail.Store(unhealthy(c.check(ctx, e, "/health", nil, generateTimeouts)))
			}
		}
	})
	running.Go(func() {
		for sleep(ctx, c.cfg.ProbeInterval) {
			c.probe(ctx, e)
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

func (c *Core) check(ctx context.Context, e *engine, path string, body any, timeouts time.Duration) error {
	ctx, cancel := context.WithTimeout(recordAddress(ctx, e), timeouts*c.cfg.ProbeTimeout)
	defer cancel()
	return c.api(e, c.EngineAuthorization()).Check(ctx, path, body)
}

// unhealthy accepts a 4xx status: an engine without the route or our key is still alive.
func unhealthy(err error) bool {
	status := engineapi.StatusOf(err)
	return err != nil && (status == 0 || status >= http.StatusInternalServerError)
}

// probe ejects an engine that fails its health check, and restores one whose ejection is over.
func (c *Core) probe(ctx context.Context, e *engine) {
	path := "/health"
	if e.isSGLang() { // its /health waits for a generated token
		path = "/v1/models"
	}
	err := c.check(ctx, e, path, nil, 1)
	if ctx.Err() != nil {
		return
	}
	e.frozen.Store(errors.Is(err, context.DeadlineExceeded))
	if !unhealthy(err) && e.isSGLang() && e.deepFail.Load() {
		err = errors.New("GET /health failed")
	}
	c.mu.Lock()
	h := &e.health
	if h.probeFail = unhealthy(err); h.probeFail {
		c.ejectLocked(e, reasonProbe, err)
	}
	reason, due := h.out, h.out != "" && !h.probeFail && c.now() >= h.outUntil
	c.mu.Unlock()
	if !due {
		return
	}
	// A vLLM that is shutting down fails every request while /health reports 200.
	if reason == reasonErrors && !e.tokenizerOnly {
		err = c.check(ctx, e, "/v1/completions", map[string]any{"model": e.baseModel().ID, "prompt": "a", "max_tokens": 1}, generateTimeouts)
	} else {
		c.listModels(ctx, e) // it may have restarted with other adapters
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if status := engineapi.StatusOf(err); unhealthy(err) && status != http.StatusNotImplemented && status != http.StatusServiceUnavailable {
		h.eject(c.now(), c.cfg.ProbeInterval, reason)
		return
	}
	h.restore(c.now())
	c.log.Info("engine is back in service", "engine", e.url.String())
}

func (c *Core) ejectLocked(e *engine, reason string, cause error) {
	if e.health.out != "" {
		return
	}
	delay := e.health.eject(c.now(), c.cfg.ProbeInterval, reason)
	c.metrics.ejections.WithLabelValues(reason).Inc()
	c.log.Warn("engine is out of service", "engine", e.url.String(), "reason", reason, "error", cause, "at_least", delay)
}

func (c *Core) listModels(ctx context.Context, e *engine) {
	call, cancel := context.WithTimeout(recordAddress(ctx, e), 2*c.cfg.ProbeTimeout)
	defer cancel()
	cards, err := c.api(e, c.EngineAuthorization()).Models(call)
	if err != nil {
		if ctx.Err() == nil && !errors.Is(err, engineapi.ErrNoResponse) { // the probe reports that
			c.warn("cannot list an engine's models; its LoRA adapters may be unroutable; check --engine-key-file", "error", err)
		}
		return
	}
	if old := e.cards.Swap(&cards); !slices.EqualFunc(*old, cards, func(a, b engineapi.Model) bool { return a.ID == b.ID && a.Parent == b.Parent }) {
		select {
		case c.relisted <- struct{}{}:
		default:
		}
	}
}
