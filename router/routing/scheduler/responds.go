package scheduler

import "context"

// Responds reports whether the engine of a booking passes a probe now. A probe that is already under way counts only
// if it fails, because the engine may have answered it just before its death. Responds therefore waits for at most
// two probes, which concurrent callers share. It reports false if ctx ends.
func (s *Scheduler) Responds(ctx context.Context, b *Booking) bool {
	e := b.Target.server
	s.mu.Lock()
	earlier := e.probing
	s.mu.Unlock()
	if earlier != nil && !passes(ctx, e, earlier) {
		return false
	}
	s.mu.Lock()
	s.probe(e, false)
	probed := e.probing
	s.mu.Unlock()
	return passes(ctx, e, probed)
}

// passes waits for a probe of an engine, and reports whether the engine is up afterwards.
func passes(ctx context.Context, e *server, probed <-chan struct{}) bool {
	select {
	case <-probed:
		return !e.Down.Load()
	case <-ctx.Done():
		return false
	}
}
