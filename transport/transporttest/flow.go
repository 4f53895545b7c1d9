package transporttest

import (
	"slices"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// sendBuffer is the part of a publisher's backlog that a pong does not overtake.
	sendBuffer = 64 << 10
	// drainedBytes is the backlog below which a pong reports none, as in package zmq.
	drainedBytes = 8 << 10
)

// flowSocket is a subscription.
type flowSocket struct {
	*socket
	bound bool
}

var _ transport.Socket = flowSocket{}

// pong is the response to the ping with that number.
type pong struct {
	number  int
	drained bool
}

// withLink changes the incoming link, and reports whether there is one. A bound socket has no single link.
func (s flowSocket) withLink(change func(*link)) bool {
	s.loop.net.mu.Lock()
	defer s.loop.net.mu.Unlock()
	if s.bound || len(s.end.conns) == 0 {
		return false
	}
	l := &s.end.conns[0].toIndexer
	change(l)
	l.pumpLocked()
	return true
}

// CanPing implements transport.Socket. Only the loops of a Host can, because only their messages can be late in transit.
func (s flowSocket) CanPing() bool { return s.loop.host != nil && s.withLink(func(*link) {}) }

// Ping implements transport.Socket. The pong waits behind the publisher's send buffer.
func (s flowSocket) Ping() {
	s.withLink(func(l *link) {
		at, ahead := 0, 0
		for ; at < len(l.items) && ahead < sendBuffer; at++ {
			ahead += l.items[at].unsent
		}
		s.pings++
		l.items = slices.Insert(l.items, at, item{pong: &pong{s.pings, ahead < drainedBytes}})
	})
}

// SetIntake implements transport.Socket. Waiting messages always stay at the publisher.
func (s flowSocket) SetIntake(paused, _ bool) { s.withLink(func(l *link) { l.paused = paused }) }

// SetCongested implements transport.Loop. The fake detects unreachable hosts only by heartbeats.
func (l *loop) SetCongested(bool) {}
