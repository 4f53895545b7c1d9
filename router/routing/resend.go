package routing

import (
	"cmp"
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/recent"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// An engine that has admitted a request may be generating, so the request is sent again only if that engine is dead.
// The evidence has two parts: the engine has dropped or failed the request, and it fails a probe afterwards. Neither
// part suffices, because a mesh also resets connections, and a busy engine also misses probes.
//
// The request itself may have killed the engine, and would then kill the next one. Nothing tells such a request from
// the others that the engine held, so every request is resent once, and a second time only if the fleet can spare an
// engine. Engines that are killed seconds apart also take innocent requests with them three times, so the client's
// own retry gets a fourth engine if the fleet can spare that too. Any further retry is refused.
//
// Those chances must not be spent on an engine that dies of the same cause as the first, such as the loss of a rack. A
// resent request therefore waits until engines have stopped dying, and goes only to an engine that has just passed a
// probe.

const (
	// A resent request waits until no engine has died for calmAfter, but at most for maxCalmWait.
	calmAfter   = 500 * time.Millisecond
	maxCalmWait = 5 * time.Second
	// maxLost bounds the attempts on dead engines that do not count against maxAttempts.
	maxLost = 8
	// A request is given up once maxDeaths engines have died with it, as many as OpenAI's clients try by themselves.
	maxDeaths = 3
	// A request that was given up after several deaths is a suspect for suspectFor, and is not resent.
	suspectFor  = 10 * time.Minute
	maxSuspects = 1 << 12
)

// errKillsEngines has a status that clients do not retry.
var errKillsEngines = request.NewError(http.StatusBadRequest, "request_kills_engines",
	"several engines in a row have died with this request; change it, or send it again in %.0f minutes", suspectFor.Minutes())

// suspect is a request that was given up.
type suspect struct {
	since  time.Time
	deaths int
}

// deaths is what a core remembers of the engines that died with its requests.
type deaths struct {
	last     atomic.Pointer[time.Time]
	suspects *recent.Shared[uint64, suspect] // by a request's fingerprint
}

// earlierDeaths returns the engines that died with the same body before it became a suspect, or 0.
func (r *Route) earlierDeaths() int {
	if r.request.Bytes == 0 { // all requests without a body have the same fingerprint
		return 0
	}
	s, found := r.core.deaths.suspects.Get(r.request.Fingerprint)
	if !found || time.Since(s.since) >= suspectFor {
		return 0
	}
	return s.deaths
}

// killsEngines reports whether the request must get no further engine.
func (r *Route) killsEngines() bool {
	return r.deaths > maxDeaths || r.deaths == maxDeaths && !r.halfAlive()
}

// halfAlive reports whether at least half of the request's engines are up. After two deaths, those are at least two.
func (r *Route) halfAlive() bool {
	engines := map[*upstream.Engine]bool{}
	alive := 0
	for _, t := range r.request.Targets {
		if !engines[t.Engine] && !t.Engine.Down.Load() {
			alive++
		}
		engines[t.Engine] = true
	}
	return 2*alive >= len(engines)
}

// awaitCalm records a death, and waits until no other has followed for calmAfter.
func (d *deaths) awaitCalm(ctx context.Context) {
	began := time.Now()
	d.last.Store(&began)
	for ctx.Err() == nil {
		wait := min(calmAfter-time.Since(*d.last.Load()), maxCalmWait-time.Since(began))
		if wait <= 0 {
			return
		}
		await(ctx, nil, wait)
	}
}

// ReportsFailure reports whether the engine has responded with a server error, as a status or in the body. That is
// what vLLM does for all its requests when its core process dies.
func (a *Attempt) ReportsFailure() bool { return scan.ServerError(cmp.Or(a.scanner.Status, a.status)) }

// MayResend reports whether the attempt's engine is dead, and Call.Next may book another. It waits for that evidence.
// The proxy calls it once for an attempt that has broken off or reports a failure, if the client has had no output.
func (a *Attempt) MayResend(ctx context.Context) bool {
	r := a.route
	c := r.core
	if c.scheduler.Responds(ctx, a.booking) || ctx.Err() != nil {
		return false
	}
	a.noteLost()
	r.deaths++
	if r.deaths >= maxDeaths || r.deaths > 1 && !r.halfAlive() {
		c.deaths.suspects.Put(r.request.Fingerprint, suspect{time.Now(), r.deaths})
		c.warn("several engines have died with the same request, which may be the cause; it is not sent again",
			"engines", r.deaths, "engine", a.URL().String())
		return false
	}
	if r.earlierDeaths() > 0 || !r.HasNext() {
		return false
	}
	c.deaths.awaitCalm(ctx)
	return ctx.Err() == nil && r.HasNext()
}

// survives reports whether an attempt's engine may get the request, as far as deaths are concerned. The kernel still
// accepts connections for a killed process while it frees that process's memory.
func (a *Attempt) survives(ctx context.Context) bool {
	if a.route.deaths == 0 || a.route.core.scheduler.Responds(ctx, a.booking) {
		return true
	}
	a.noteLost()
	return false
}

// noteLost gives the request another attempt in place of one whose engine has turned out to be dead. When many engines
// die at once, they have the least load until each is found dead, so a request may well try several of them.
func (a *Attempt) noteLost() {
	if !a.knownDown {
		a.route.lost = min(a.route.lost+1, maxLost)
	}
}

// Background reports whether the request creates a response that goes on without its client. That client needs the
// response's ID at once.
func (r *Route) Background() bool { return r.background }

// ErrorEvent returns the server-sent event that ends the attempt's stream with an error.
func (a *Attempt) ErrorEvent(e *request.Error) []byte {
	return e.Event(a.route.path, a.scanner.NextSequence)
}
