package scheduler

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/request"
	"github.com/kvcluster/kvcluster/router/routing/scan"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// An engine's output proves its health, so only silent engines are probed:
//
//	with requests in flight, or down   every probe interval
//	idle                               every idleInterval, and before its next request
//
// A request for an idle engine first waits for a probe (confirm), in case the engine has failed meanwhile. A long
// idle interval therefore costs no request. It only delays the log, the metrics and the reports.
const (
	idleIntervals = 5
	// idleProbes bounds the probes of idle engines per probe interval. A large fleet gets a longer idle interval
	// instead.
	idleProbes = 64
	// ticksPerInterval is the resolution of the schedule.
	ticksPerInterval = 4
	maxProbeWait     = 500 * time.Millisecond
	// A rank with generations in flight is tested after this many probe intervals without output. The limit is
	// longer if none of the responses is streamed.
	streamSilence   = 5
	responseSilence = 15
)

func (s *Scheduler) idleInterval(engines int) time.Duration {
	return s.cfg.ProbeInterval * time.Duration(max(idleIntervals, engines/idleProbes))
}

// newServer starts to read a new engine's models, and schedules its first probe. The first probes of a large fleet
// are spread over the idle interval.
func (s *Scheduler) newServer(e *upstream.Engine, engines int) *server {
	e.Relist()
	spread := s.cfg.ProbeInterval * time.Duration(max(engines/idleProbes-1, 0))
	probed := s.now() - s.idleInterval(engines) + s.cfg.ProbeInterval + rand.N(spread+1)
	return &server{Engine: e, probed: probed, listed: probed}
}

// Supervise starts the probes and tests that are due, until ctx ends.
func (s *Scheduler) Supervise(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(s.cfg.ProbeInterval / ticksPerInterval):
		}
		s.mu.Lock()
		now := s.syncPeers()
		for _, e := range s.servers {
			s.supervise(e, now)
			s.readGauges(e, now)
			s.readPulled(e)
			s.introduce(e)
		}
		s.mu.Unlock()
	}
}

func (s *Scheduler) supervise(e *server, now time.Duration) {
	down := false
	for _, t := range e.targets {
		k := t.state
		if s.seemsStuck(k, now) || k.health.WantsTest(health.None, now) {
			s.test(t)
		}
		down = down || k.health.State() == health.Down
	}
	idle := s.idleInterval(len(s.servers))
	lastAlive := e.lastAlive.get()
	interval := idle
	if e.requests > 0 || down || e.targets == nil { // a dedicated tokenizer is probed often, because no request waits for its probe
		interval = s.cfg.ProbeInterval
	}
	switch silent := lastAlive == 0 || now-lastAlive >= interval || down; {
	case silent && now-e.probed >= interval:
		s.probe(e, now-e.listed >= idle*3/2) // read the model list early, while the probe's connection is open
	case now-e.listed >= idle*5/2:
		e.listed = now
		e.Relist()
	}
}

// seemsStuck reports whether a rank in service has generations in flight, and has had no output for too long.
func (s *Scheduler) seemsStuck(k *rank, now time.Duration) bool {
	silence := responseSilence * s.cfg.ProbeInterval
	if k.streams > 0 {
		silence = streamSilence * s.cfg.ProbeInterval
	}
	return k.generations > 0 && k.health.State() < health.Failing && now-max(k.waitingSince, k.progress.get()) >= silence
}

// Stalled reports whether a booking's rank is ejected because it has produced no output.
func (s *Scheduler) Stalled(b *Booking) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	reason, _ := b.Target.state.health.Out(s.now())
	return reason == health.OutStalled
}

// confirm reports whether a reserved booking may stand. If the engine has been silent, confirm releases the lock and
// waits for a probe. It returns an error only if ctx ends during that wait.
func (s *Scheduler) confirm(ctx context.Context, b *Booking) (stands bool, err error) {
	e := b.Target.server
	h := &b.Target.state.health
	lastAlive := e.lastAlive.get()
	trusted := b.began-lastAlive <= s.trustFor()
	if lastAlive == 0 && b.Target.StreamErr != "" { // a router that has just started knows only that the rank's event stream is dead
		trusted = false
	}
	if trusted || h.State() >= health.Silent {
		return true, nil
	}
	err = s.awaitProbe(ctx, e)
	return err == nil && h.State() < health.Silent, err
}

// awaitProbe probes an engine, and waits briefly for the result without the lock. It fails only if ctx ends.
func (s *Scheduler) awaitProbe(ctx context.Context, e *server) (err error) {
	s.probe(e, false)
	probed := e.probing
	late := false
	s.mu.Unlock()
	select {
	case <-probed:
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(min(s.cfg.ProbeTimeout/4, maxProbeWait)):
		late = true
	}
	s.mu.Lock()
	if late && e.probing == probed {
		s.applyToEngine(e, health.ProbeLate, nil)
	}
	return err
}

func (s *Scheduler) probe(e *server, thenList bool) {
	if e.probing != nil {
		return
	}
	e.probing = make(chan struct{})
	e.probed = s.now()
	go func() {
		err := e.Probe(thenList)
		s.mu.Lock()
		defer s.mu.Unlock()
		close(e.probing)
		e.probing = nil
		if err != nil {
			s.doubtIdentity(e, health.ProbeFailed)
			s.applyToEngine(e, health.ProbeFailed, err)
			return
		}
		s.noteAlive(e, s.now())
		returned := s.applyToEngine(e, health.ProbePassed, nil)
		if returned {
			s.cfg.Returned(e.Engine)
			e.forgetSessions()
			for _, t := range e.targets {
				t.state.hidden = hiddenHits{} // the engine may have restarted with other tiers
			}
		}
		if thenList || returned || len(e.Models()) == 0 { // the engine may have restarted with other adapters
			e.listed = s.now()
			e.Relist()
		}
	}()
}

// test has a rank generate one token. The result tells a fault of the rank from a faulty request, and a stall from
// a long generation.
func (s *Scheduler) test(t *Target) {
	k := t.state
	began := s.now()
	if k.testing {
		return
	}
	k.testing = true
	late := time.AfterFunc(s.cfg.ProbeTimeout, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if k.testing && k.progress.get() <= began {
			s.apply(t, health.TestLate, 0, nil)
		}
	})
	go func() {
		err := t.Engine.Test(t.Model, t.RankHeader)
		late.Stop()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.applyTestResult(t, began, err)
		k.testing = false
		k.waitingSince = s.now()
	}()
}

func (s *Scheduler) applyTestResult(t *Target, began time.Duration, err error) {
	k := t.state
	generates, known := s.generates[t.Model]
	applies := generates || !known && !t.Engine.Dialect().Has(request.FailsWithoutGeneration)
	dial, _ := errors.AsType[*net.OpError](err)
	switch timedOut := errors.Is(err, context.DeadlineExceeded); {
	case err == nil:
		k.generationFailed = false
		s.generates[t.Model] = true
		s.apply(t, health.TestPassed, 0, nil)
	case dial != nil && dial.Op == "dial":
		s.apply(t, health.Unreachable, 0, err)
	case timedOut && k.progress.get() <= began: // a rank with other output is only busy
		s.apply(t, health.TestTimedOut, 0, errors.New("no output, and no token for a probe"))
	case !timedOut && applies && scan.ServerError(cmp.Or(engineapi.StatusOf(err), http.StatusBadGateway)):
		s.apply(t, health.TestFailed, 0, err)
	default:
		s.apply(t, health.TestUnclear, 0, nil)
	}
}

// apply passes an event to a rank's health, unless the rank has left the fleet or belongs to another engine by
// now. An unreachable engine affects all of its ranks.
func (s *Scheduler) apply(t *Target, event health.Event, fingerprint uint64, cause error) {
	if event == health.Rejected { // an engine rejects requests after a restart as a prefill or decode engine
		t.Engine.DoubtRole()
	}
	s.doubtIdentity(t.server, event)
	switch k := t.state; {
	case event == health.Unreachable:
		t.Engine.Down.Store(true)
		s.applyToEngine(t.server, event, cause)
	case k.target != nil && k.target.Engine == t.Engine:
		if s.step(t, event, fingerprint, cause) {
			s.announce(t, "worker", t.Worker, "rank", t.Rank)
		}
	}
}

// applyToEngine passes an event to all ranks of an engine, and reports whether any rank was ejected or returned to
// service.
func (s *Scheduler) applyToEngine(e *server, event health.Event, cause error) (changed bool) {
	if e.targets == nil && cause != nil && e.Context.Err() == nil {
		s.cfg.Warn("tokenizer is out of service", "engine", e.URL.String(), "error", cause)
	}
	for _, t := range e.targets {
		if s.step(t, event, 0, cause) && !changed {
			changed = true
			s.announce(t)
		}
	}
	return changed
}

// step applies an event to one rank, and starts a test if the rank needs one. It reports whether the rank was
// ejected or returned to service.
func (s *Scheduler) step(t *Target, event health.Event, fingerprint uint64, cause error) bool {
	if t.Engine.Context.Err() != nil {
		return false
	}
	h := &t.state.health
	now := s.now()
	from := h.State()
	h.Apply(event, fingerprint, now, s.cfg.ProbeInterval)
	if cause != nil && from != health.Down {
		t.state.cause = cause
	}
	if h.WantsTest(event, now) {
		if event == health.Abandoned && t.state.testing { // the running test has already outlasted a client's timeout
			h.Apply(health.TestLate, 0, now, s.cfg.ProbeInterval)
		}
		s.test(t)
	}
	return h.State() != from && max(h.State(), from) >= health.Failing
}

func (s *Scheduler) announce(t *Target, rank ...any) {
	log := s.cfg.Log.With("engine", t.Engine.URL.String())
	if reason, hold := t.state.health.Out(s.now()); reason != "" {
		s.cfg.Ejected(reason)
		details := []any{"reason", reason, "error", t.state.cause, "at_least", hold.Round(time.Millisecond)}
		log.Warn("engine is out of service", append(details, rank...)...)
	} else {
		log.Info("engine is back in service", rank...)
	}
}
