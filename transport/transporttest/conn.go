package transporttest

import (
	"slices"
	"time"
)

// role is the ZeroMQ socket type of an end. Only PUB connects with SUB, and ROUTER with DEALER.
type role uint8

const (
	rolePub role = iota
	roleSub
	roleRouter
	roleDealer
)

func (r role) pairsWith(other role) bool {
	return r == rolePub && other == roleSub || r == roleSub && other == rolePub ||
		r == roleRouter && other == roleDealer || r == roleDealer && other == roleRouter
}

// end is one socket at one address. role, sock, pub, topic and highWater are immutable once the end is
// attached to its address. Network.mu guards the other fields.
type end struct {
	role role
	sock *socket    // for SUB and DEALER: the socket that receives the events
	pub  *publisher // for PUB and ROUTER

	at     *address    // nil until the end binds or connects
	dialer bool        // the end connects instead of binding
	closed bool        // closeLocked was called
	conns  []*conn     // open connections; a dialer has at most one
	redial *time.Timer // set while a dialer waits for its next attempt

	waiting   []uint64 // DEALER: start sequences of the requests that wait for a connection
	topic     string   // SUB: the subscribed prefix
	highWater int      // SUB and PUB: the high-water mark, in messages
}

// conn is a connection, with one link per direction. Network.mu guards its mutable fields.
type conn struct {
	net            *Network
	at             *address
	dialer, binder *end        // the connecting end and the bound end
	up             bool        // false once the connection is dropped
	toIndexer      link        // carries batches and replies
	toEngine       link        // carries replay requests
	activeAt       time.Time   // when the subscription reaches the publisher
	expiry         *time.Timer // heartbeat timeout; runs while the address is frozen
}

// indexer returns the end that belongs to a loop: the SUB or DEALER.
func (c *conn) indexer() *end {
	if c.dialer.sock != nil {
		return c.dialer
	}
	return c.binder
}

// engine returns the end that belongs to a publisher: the PUB or ROUTER.
func (c *conn) engine() *end {
	if c.dialer.sock != nil {
		return c.binder
	}
	return c.dialer
}

// link holds the messages in flight in one direction of a connection. Network.mu guards it.
type link struct {
	c        *conn
	dir      Direction
	items    []item      // in order of arrival
	messages int         // number of items that are messages
	timer    *time.Timer // fires when the first item is due; may be nil
	paused   bool        // see flowSocket.SetIntake
}

// item is a message in flight, a pong, or the marker of a graceful close.
type item struct {
	at     time.Time // arrival time
	frames [][]byte  // nil for a pong and the close marker
	unsent int       // bytes that the receiver's card has not accepted yet
	pong   *pong
}

// dialLocked connects e if a matching socket is bound to its address and no fault prevents it.
func (n *Network) dialLocked(e *end) {
	a := e.at
	b := a.bound
	if e.closed || len(e.conns) > 0 || b == nil || a.faults.cut || a.faults.frozen || !e.role.pairsWith(b.role) {
		return
	}
	if h := e.host(); h != nil && h.enginesCut {
		return
	}
	c := &conn{net: n, at: a, dialer: e, binder: b, up: true, activeAt: time.Now().Add(n.cfg.SubscribeDelay)}
	c.toIndexer = link{c: c, dir: ToIndexer}
	c.toEngine = link{c: c, dir: ToEngine}
	e.conns = append(e.conns, c)
	b.conns = append(b.conns, c)
	a.conns = append(a.conns, c)
	c.indexer().sock.push(event{kind: eventConnect})
	if e.role == roleDealer {
		for _, start := range e.waiting {
			c.toEngine.sendLocked(requestFrames(start))
		}
		e.waiting = nil
	}
}

// dialLaterLocked schedules one connection attempt after Config.Reconnect, unless one is already scheduled.
func (n *Network) dialLaterLocked(e *end) {
	if e.closed || e.redial != nil {
		return
	}
	e.redial = time.AfterFunc(n.cfg.Reconnect, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		e.redial = nil
		n.dialLocked(e)
	})
}

// dropLocked ends a connection and schedules a reconnection. Messages in flight are lost. Messages that have
// reached the socket's inbox are still delivered.
func (c *conn) dropLocked() {
	if !c.up {
		return
	}
	c.up = false
	c.toIndexer.clearLocked()
	c.toEngine.clearLocked()
	if c.expiry != nil {
		c.expiry.Stop()
	}
	is := func(x *conn) bool { return x == c }
	c.dialer.conns = slices.DeleteFunc(c.dialer.conns, is)
	c.binder.conns = slices.DeleteFunc(c.binder.conns, is)
	c.at.conns = slices.DeleteFunc(c.at.conns, is)
	c.indexer().sock.push(event{kind: eventDisconnect})
	c.net.dialLaterLocked(c.dialer)
}

// closeLocked detaches an end from its address. A publisher's connections first deliver the messages in
// flight. A subscriber's or requester's connections are dropped at once.
func (n *Network) closeLocked(e *end) {
	if e.closed {
		return
	}
	e.closed = true
	a := e.at
	if a == nil {
		return // was never bound
	}
	if a.bound == e {
		a.bound = nil
	}
	a.dialers = slices.DeleteFunc(a.dialers, func(x *end) bool { return x == e })
	if e.redial != nil {
		e.redial.Stop()
	}
	for _, c := range slices.Clone(e.conns) {
		if e == c.engine() {
			c.toIndexer.endLocked()
		} else {
			c.dropLocked()
		}
	}
}

// sendLocked sends a message, unless the drop fault discards it. The link takes ownership of frames.
func (l *link) sendLocked(frames [][]byte) {
	if !l.c.up { // an oversized reply ended the connection in the middle of a replay
		return
	}
	f := &l.c.at.faults
	if drop := f.drop[l.dir]; drop != nil && drop(frames) {
		return
	}
	it := item{frames: frames}
	if l.dir == ToIndexer && l.host() != nil {
		for _, f := range frames {
			it.unsent += len(f)
		}
	}
	l.addLocked(it)
	l.messages++
	l.pumpLocked()
}

func (l *link) host() *Host { return l.c.indexer().sock.loop.host }

// endLocked closes the connection gracefully, after the messages in flight.
func (l *link) endLocked() {
	l.addLocked(item{})
	l.pumpLocked()
}

func (l *link) addLocked(it item) {
	it.at = time.Now().Add(l.c.at.faults.delay[l.dir])
	// Reducing the delay must not reorder messages.
	if n := len(l.items); n > 0 && it.at.Before(l.items[n-1].at) {
		it.at = l.items[n-1].at
	}
	l.items = append(l.items, it)
}

// pumpLocked delivers the items that are due, unless the address is frozen or the link paused, and sets the
// timer for the next.
func (l *link) pumpLocked() {
	if l.timer != nil {
		l.timer.Stop()
		l.timer = nil
	}
	for len(l.items) > 0 && !l.c.at.faults.frozen && (!l.paused || l.c.engine().closed) {
		it := l.items[0]
		if d := time.Until(it.at); d > 0 {
			l.timer = time.AfterFunc(d, func() {
				l.c.net.mu.Lock()
				defer l.c.net.mu.Unlock()
				l.pumpLocked()
			})
			return
		}
		if n := min(it.unsent, quantum); n > 0 {
			l.items[0].unsent, l.items[0].at = it.unsent-n, time.Now().Add(l.host().in.reserve(n))
			continue
		}
		l.items[0] = item{}
		l.items = l.items[1:]
		if it.pong != nil {
			l.c.indexer().sock.push(event{kind: eventPong, pong: it.pong})
			continue
		}
		if it.frames == nil {
			l.c.dropLocked()
			return
		}
		l.messages--
		l.arriveLocked(it.frames)
	}
}

func (l *link) arriveLocked(frames [][]byte) {
	if l.dir == ToEngine {
		l.c.engine().pub.requestLocked(l.c, frames)
		return
	}
	s := l.c.indexer().sock
	for i, f := range frames {
		if int64(len(f)) > s.maxMessage {
			s.push(event{kind: eventOversize, frames: frames[:i]})
			l.c.dropLocked()
			return
		}
	}
	s.push(event{kind: eventMessage, frames: frames})
}

func (l *link) clearLocked() {
	l.items, l.messages = nil, 0
	if l.timer != nil {
		l.timer.Stop()
		l.timer = nil
	}
}
