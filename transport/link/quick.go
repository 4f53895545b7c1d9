package link

import (
	"maps"
	"sync/atomic"
	"time"
)

// A QuickHandler serves an RPC on the goroutine that receives the peer's messages, because waking another
// goroutine costs more than a short response. It must not block or keep req. If it would have to block or work
// for long, it returns false, and the CallHandler serves the RPC. It may receive the same request twice.
type QuickHandler func(peer string, req []byte) (res []byte, ok bool)

// quickMethod is a registered QuickHandler.
type quickMethod struct {
	serve    QuickHandler // nil = none
	offloads bool         // a CallHandler can serve it too; false for the hub's own methods
}

// HandleQuickly registers a handler that is tried first. The method must also be registered with Handle. fn runs for
// several peers at once. When a peer's requests keep its goroutine busy, further ones go to the CallHandler, and so
// to other cores.
func (h *Hub) HandleQuickly(method string, fn QuickHandler) {
	h.calls.setQuick(method, quickMethod{serve: fn, offloads: true})
}

func (c *calls) setQuick(method string, m quickMethod) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := maps.Clone(*c.quick.Load())
	next[method] = m
	c.quick.Store(&next)
}

// serveQuickly reports whether the QuickHandler has served the request.
func (c *calls) serveQuickly(p *peer, began clock, m request, quick quickMethod, direct bool) bool {
	res, ok := quick.serve(p.name, m.body)
	p.inline.spend(began, c.h.now())
	if ok {
		c.served.Add(1)
		c.respond(p, m, res, nil, direct)
	}
	return ok
}

// inlineBurst is how long QuickHandlers may keep a peer's goroutine from its other messages. It is worth many
// wake-ups, and is short beside the delay with which frames are batched.
const inlineBurst = 500 * time.Microsecond

// inlineShare keeps QuickHandlers to about half of the time of the goroutine that receives a peer's messages. The
// goroutine owes a pause as long as each handler took. Two connections of a peer may race, and lose an update.
type inlineShare struct {
	repaidAt  atomic.Int64 // clock: when all pauses are over
	offloaded atomic.Int64 // running RPCs that have bypassed their QuickHandler
}

// spend records the run of a QuickHandler.
func (s *inlineShare) spend(began, ended clock) {
	from := max(clock(s.repaidAt.Load()), began)
	// The debt is limited, because a pause of the whole process looks like a slow handler.
	s.repaidAt.Store(int64(min(from+2*(ended-began), ended+2*inlineBurst)))
}

// shouldOffload reports whether a request should get its own goroutine. Once the peer's requests occupy all cores,
// more goroutines would only add cost, and the connection is the better queue.
func (s *inlineShare) shouldOffload(now clock, cores int64) bool {
	return clock(s.repaidAt.Load())-now >= inlineBurst && s.offloaded.Load() < cores
}
