package upstream

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
)

// Probe returns nil if the server is healthy, and sets Down and Frozen.
//
// A server with a slow /health and no /ready is probed by its model list. A thorough probe then also starts a call
// of /health in the background, and later probes return that call's result.
func (e *Engine) Probe(thorough bool) error {
	err := e.probe(thorough)
	if !Unhealthy(err) {
		err = nil
	} else {
		e.DoubtRole() // the engine may be restarting
		e.doubtOwnName()
		e.DoubtPulls()
	}
	if errors.Is(err, syscall.ECONNREFUSED) { // the next process begins with an empty cache
		e.adapters.paths.Store(nil)
	}
	e.Down.Store(err != nil)
	e.Frozen.Store(errors.Is(err, context.DeadlineExceeded))
	return err
}

func (e *Engine) probe(thorough bool) error {
	if !e.Dialect().Has(request.SlowHealth) {
		if err := e.checkHealth(); Unhealthy(err) {
			e.neverSleeps.Store(false) // the engine may be restarting
			return err
		}
		return e.checkAwake()
	}
	if !e.noReady.Load() {
		err := e.check("/ready", 1)
		if status := engineapi.StatusOf(err); status != http.StatusNotFound && status != http.StatusUnauthorized {
			return err
		}
		e.noReady.Store(true)
	}
	if (thorough || e.healthFailed.Load()) && e.checkingHealth.CompareAndSwap(false, true) {
		go func() {
			defer e.checkingHealth.Store(false)
			e.healthFailed.Store(Unhealthy(e.check("/health", generateTimeouts)))
		}()
	}
	if err := e.check("/v1/models", 1); Unhealthy(err) || !e.healthFailed.Load() {
		return err
	}
	return errors.New("GET /health failed")
}

// checkHealth calls /health. If a sidecar may have answered in the engine's place, checkHealth also reads the
// model list, which a sidecar passes on to the engine.
func (e *Engine) checkHealth() error {
	ctx, cancel := context.WithTimeout(e.Context, e.cfg.ProbeTimeout)
	defer cancel()
	server := e.ownAPI()
	server.Server = new(string)
	err := server.Check(ctx, "/health", nil)
	sidecar := e.listGatewayError.Load() || *cmp.Or(e.listServer.Load(), server.Server) != *server.Server
	if sidecar && !Unhealthy(err) {
		_, err = e.models(ctx)
	}
	return err
}

// sleepTimeoutDivisor shortens the probe timeout for /is_sleeping. That route waits for the engine's current step,
// so only a busy engine is slow to respond, and a busy engine is awake. A request may be waiting for the probe.
const sleepTimeoutDivisor = 16

var errSleeping = errors.New("the engine sleeps; wake it with POST /wake_up")

// checkAwake fails while the engine sleeps. Once the engine has woken, checkAwake has it run a step, which
// publishes that its cache is empty. Only an explicit answer of the engine takes it out of service for sleep, or
// brings it back.
func (e *Engine) checkAwake() error {
	if !e.Dialect().Has(request.MaySleep) || e.neverSleeps.Load() {
		return nil
	}
	timeout := e.cfg.ProbeTimeout
	if !e.slept.Load() {
		timeout /= sleepTimeoutDivisor
	}
	ctx, cancel := context.WithTimeout(e.Context, timeout)
	defer cancel()
	sleeping, maySleep, err := e.ownAPI().Sleeping(ctx)
	switch {
	case Unhealthy(err) && e.slept.Load(): // the engine is waking, or its ranks disagree
		return errSleeping
	case Unhealthy(err):
	case !maySleep:
		e.slept.Store(false)
		e.neverSleeps.Store(true)
	case sleeping:
		e.slept.Store(true)
		return errSleeping
	case e.slept.Load():
		e.runStep()
		e.slept.Store(false)
	}
	return nil
}

// Asleep reports whether the engine sleeps, or has yet to publish the loss of its cache.
func (e *Engine) Asleep() bool { return e.slept.Load() }

// runStep has each rank run a step, because each rank has its own event publisher. If a test fails, the rank's
// first request causes the step instead.
func (e *Engine) runStep() {
	ranks := int(e.Ranks.Load())
	if ranks <= 1 {
		_ = e.Test("", "")
		return
	}
	var tests sync.WaitGroup
	for rank := range ranks {
		tests.Go(func() { _ = e.Test("", strconv.Itoa(rank)) })
	}
	tests.Wait()
}

func (e *Engine) check(path string, timeouts time.Duration) error {
	ctx, cancel := context.WithTimeout(e.Context, timeouts*e.cfg.ProbeTimeout)
	defer cancel()
	return e.ownAPI().Check(ctx, path, nil)
}

// Unhealthy reports whether an error suggests a sick engine. A 4xx status does not: an engine that lacks the route
// or refuses our key is still alive.
func Unhealthy(err error) bool {
	status := engineapi.StatusOf(err)
	return err != nil && (status == 0 || status >= http.StatusInternalServerError)
}

// Test asks a rank to generate one token. An error status is returned as an engineapi.StatusError, even if it
// appears only in the body.
func (e *Engine) Test(model, rankHeader string) error { return e.generate(model, rankHeader, nil) }

// generate is Test with further members of the body.
func (e *Engine) generate(model, rankHeader string, members map[string]any) error {
	ctx, cancel := context.WithTimeout(e.Context, generateTimeouts*e.cfg.ProbeTimeout)
	defer cancel()
	server := e.ownAPI()
	if rankHeader != "" {
		server.Header = http.Header{RankHeader: {rankHeader}}
	}
	body := map[string]any{"model": cmp.Or(e.BaseModel().ID, model), "prompt": "a", "max_tokens": 1}
	maps.Copy(body, members)
	text, err := server.Fetch(ctx, request.CompletionsPath, body)
	var s scan.Response
	s.Write(text)
	if status := cmp.Or(s.Status, engineapi.StatusOf(err)); status != 0 {
		return &engineapi.StatusError{Status: status}
	}
	return err
}

// minMetricsGap is the least time between two reads of an engine's metrics. Responses with 404 can make Relist run
// much more often than that.
const minMetricsGap = 5 * time.Second
