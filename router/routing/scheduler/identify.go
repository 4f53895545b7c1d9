package scheduler

import (
	"context"
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/engineapi"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/upstream"
)

// An engine may restart at the same URL with another model, and SGLang answers a request for any model name. Health
// probes do not reveal such a change, and the index learns of it only seconds later. So a request is sent only if the
// engine's model list was read from the process that runs now. The list is trusted for as long as the engine
//
//   - has had output or passed a probe, without a gap of more than trustFor, which is too short to load a model, and
//   - has not broken off a response, and has not refused or closed a connection.
//
// Otherwise the request waits for a new list. A busy engine is therefore never asked.

// identity is what the scheduler knows about the process behind an engine's URL.
type identity struct {
	listedAt, doubtedAt atomicTime // when the last successful read of the model list began, and the last sign of a restart
	until               atomicTime // the list is trusted until this time, which each sign of life extends

	wasDown bool          // the engine has been down since the last list, so a restart is likely
	reading chan struct{} // closed when the read under way ends; nil = none
	err     error         // the error of the last read
}

// trustFor returns the longest silence after which an engine is still taken to be the same process.
func (s *Scheduler) trustFor() time.Duration {
	return s.cfg.ProbeInterval + s.cfg.ProbeInterval/ticksPerInterval
}

// noteAlive records an engine's output or passed probe. It needs no lock.
func (s *Scheduler) noteAlive(e *server, now time.Duration) {
	e.lastAlive.set(now)
	if id := &e.identity; now < id.until.get() {
		id.until.set(now + s.trustFor())
	}
}

// doubtIdentity distrusts the engine's model list after an event that a restart would cause. A probe that timed
// out does not count, because a frozen engine is more likely overloaded than gone.
func (s *Scheduler) doubtIdentity(e *server, event health.Event) {
	down := event == health.Unreachable || event == health.ProbeFailed && !e.Frozen.Load()
	if down || event == health.Failed {
		e.identity.doubtedAt.set(s.now())
		e.identity.wasDown = e.identity.wasDown || down
	}
}

// Identify waits until the model list of a booking's engine comes from the process that runs now. The argument closure
// is the result of upstream.Transport.LastClosure.
//
// Identify returns false if ctx ends, or if an engine that was down is slow to list its models or fails to. Any other
// engine without a new list keeps its last one, and the request then shows what is wrong with the engine.
func (s *Scheduler) Identify(ctx context.Context, b *Booking, closure time.Time) bool {
	e := b.Target.server
	id := &e.identity
	if s.now() < id.until.get() && id.listedAt.get() > max(id.doubtedAt.get(), closure.Sub(s.began)) {
		return true
	}
	late := false
	select {
	case <-s.readIdentity(e):
	case <-ctx.Done():
		return false
	case <-time.After(s.cfg.ProbeTimeout):
		late = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return !id.wasDown || len(e.Models()) == 0 || !late && isGone(id.err)
}

// Listed reports whether the process that now serves a booking's engine has shown its model list to the router.
func (s *Scheduler) Listed(b *Booking) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := &b.Target.server.identity
	return s.now() < id.until.get() && id.err == nil
}

// isGone reports whether an error shows that no process serves the engine's URL. No other model can then answer a
// request either.
func isGone(err error) bool {
	return errors.Is(err, engineapi.ErrNoResponse) && !errors.Is(err, context.DeadlineExceeded)
}

// readIdentity starts to read an engine's model list, unless a read is under way. The returned channel is closed
// when the read ends. readIdentity takes the lock.
func (s *Scheduler) readIdentity(e *server) (done <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := &e.identity
	if id.reading != nil {
		return id.reading
	}
	id.reading = make(chan struct{})
	began := s.now()
	go func() {
		err := e.ListModels()
		s.mu.Lock()
		defer s.mu.Unlock()
		close(id.reading)
		id.reading = nil
		id.err = err
		id.wasDown = id.wasDown && upstream.Unhealthy(err)
		if !id.wasDown && !isGone(err) {
			id.listedAt.set(began)
			id.until.set(s.now() + s.trustFor())
		}
	}()
	return id.reading
}
