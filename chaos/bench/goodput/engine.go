package goodput

import (
	"time"

	"github.com/kvcluster/kvcluster/chaos/mock/enginemodel"
)

// engine is the enginemodel.Host of one rank.
type engine struct {
	*enginemodel.Engine
	s     *simulation
	cache cache
	host  *cache  // may be nil
	token float64 // see enginemodel.Hardware
	pulls []pull  // of the requests without a first token
	loads bool    // from the pool
}

// sequence returns the request and the memory of an engine's ID.
func (s *simulation) sequence(id int) (*request, *flight, *lease) {
	f := &s.flights[id/maxSamples]
	return &s.requests[id/maxSamples], f, &f.leases[id%maxSamples]
}

func (e *engine) Admit(id int) (cached int, ok bool) {
	r, f, l := e.s.sequence(id)
	*l, ok = e.cache.admit(r.path, int32((r.input+r.output)/blockTokens+1))
	if !ok {
		return 0, false
	}
	cached = int(l.shared) * blockTokens
	loaded := 0
	if e.s.pulls { // no peer can pull a block before it is computed, so FirstToken stores the prompt
		loaded = max(int(e.inHost(r))-cached, 0)
	} else if e.host != nil {
		loaded = max(int(e.host.writeThrough(r.path))*blockTokens-cached, 0)
	}
	if e.s.pulls && !r.skipsCache {
		awaited, pulled := e.pullFor(id/maxSamples, cached+loaded)
		cached += awaited
		loaded += pulled
	}
	if r.skipsCache {
		cached = 0
		loaded = 0
	}
	f.pooled = 0
	if e.loads && !r.skipsCache {
		f.pooled = max(int(e.s.inPool(r))-cached-loaded, 0)
	}
	cached += f.pooled
	if id%maxSamples == 0 {
		f.cached = cached + loaded
	}
	return cached + int(hostSaving*float64(loaded)), true
}

func (e *engine) Pooled(id int) int { return e.s.flights[id/maxSamples].pooled }

func (e *engine) Scheduled(id, tokens int) {
	r, _, l := e.s.sequence(id)
	e.cache.store(r.path, l, int32(min(tokens/blockTokens, len(r.blocks))))
}

func (e *engine) FirstToken(sequence int, now time.Duration) {
	s := e.s
	id := sequence / maxSamples
	f := &s.flights[id]
	f.started++
	if f.started > 1 {
		return
	}
	f.firstToken = now
	f.running, _ = e.Requests()
	if s.pulls {
		e.storeInHost(id)
	}
	if s.pool != nil {
		s.pool.writeThrough(s.requests[id].path)
	}
	if s.streams(id) {
		s.router.firstToken(now, id, f.engine)
	}
}

func (e *engine) Finished(sequence int, now time.Duration) {
	r, f, l := e.s.sequence(sequence)
	e.cache.release(r.path, *l)
	f.finished++
	if f.finished == r.sequences() {
		e.s.finish(now, sequence/maxSamples)
	}
}

// hasOutput reports whether a request's client has received a token.
func (s *simulation) hasOutput(id int) bool { return s.streams(id) && s.flights[id].started > 0 }

// killHalf ends the last half of the engines. The routers notice at once, as they do when connections are reset.
// Like the proxy, a router with a queue sends a request again unless it had output.
func (s *simulation) killHalf(now time.Duration) {
	s.engines = s.engines[:len(s.engines)-len(s.engines)/2]
	var lost []int
	for id := range s.flights {
		if f := &s.flights[id]; f.stage == sent && f.engine >= len(s.engines) {
			s.router.abandon(now, id, f.engine)
			lost = append(lost, id)
		}
	}
	for _, id := range lost {
		if s.queue == nil || s.hasOutput(id) {
			s.fail(now, id)
			continue
		}
		s.flights[id] = flight{arrival: s.flights[id].arrival}
		s.offer(now, id, s.appendScores(nil, now, id))
	}
	if s.queue != nil {
		s.wake = s.queue.release(now)
	}
}
