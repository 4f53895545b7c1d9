package scheduler

import (
	"time"

	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// Two signs from outside the router suggest a fault, but prove none. Each makes the scheduler ask the engine itself.

// ProbeNow probes the engine of a booking that a gateway claims to have failed to reach. It waits briefly for the
// result, so that the client's retry finds a dead engine out of service.
func (s *Scheduler) ProbeNow(b *Booking) {
	s.mu.Lock()
	s.probe(b.Target.server, false)
	probed := b.Target.server.probing
	s.mu.Unlock()
	select {
	case <-probed:
	case <-time.After(maxProbeWait):
	}
}

// noteClears suspects a rank whose cache was cleared. An SGLang that has released its memory gives no other sign: it
// passes probes, and holds every generation until it is resumed.
//
// The rank is tested only when a request could use it, or when it stores blocks again. An engine is often released
// while no requests come, to get new weights, and SGLang would delay that update until a held test has timed out.
func (s *Scheduler) noteClears(t *Target) {
	if !t.Engine.Dialect().Has(request.HoldsAfterClear) { // an unknown dialect leaves the clear for the next fleet
		return
	}
	k := t.state
	switch {
	case t.Clears == 0 && k.health.OnlyCleared(): // the rank has stored blocks, or its stream has moved to another ingest node
		s.test(t)
	case t.Clears > 0 && t.Clears != k.clears:
		s.apply(t, health.Cleared, 0, nil)
	}
	k.clears = t.Clears
}
