package transporttest

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// These defaults equal those of package zmq.
const (
	defaultReceiveHighWater = 200_000
	defaultMaxMessage       = 64 << 20
	defaultSendHighWater    = 100_000
	defaultReplayBuffer     = 10_000
)

// poisonByte overwrites the frames of a message after its handler has returned.
const poisonByte = 0xdb

type eventKind uint8

const (
	eventMessage eventKind = iota
	eventConnect
	eventDisconnect
	eventOversize
	eventPong
)

type event struct {
	kind    eventKind
	frames  [][]byte
	pong    *pong
	arrived time.Time // set by push
}

// receiver gets the events of a socket, on its loop.
type receiver interface {
	transport.ConnHandler
	deliver(frames [][]byte)
}

// socket is a SUB or DEALER end that belongs to a loop. Messages and connection events wait in one inbox, in
// the order in which they occurred. The fields before closed are immutable after construction.
type socket struct {
	loop       *loop
	what       string // for errors: "subscribe mem://..."
	recv       receiver
	maxMessage int64 // limit for one frame, in bytes
	end        *end
	closed     bool // belongs to the loop goroutine
	pings      int  // the number of the latest ping; belongs to the loop goroutine

	inbox struct { // guarded by loop.mu
		events   []event // oldest first
		messages int     // number of events that are messages
		queued   bool    // the socket is on loop.mu.ready or is being drained
		closed   bool    // push discards further events
	}
}

func (l *loop) newSocket(what string, r role, maxMessage int64, recv receiver) *socket {
	s := &socket{loop: l, what: what, recv: recv, maxMessage: maxMessage}
	s.end = &end{role: r, sock: s}
	return s
}

// opened registers a socket with its loop once it is attached to its address.
func (s *socket) opened() {
	s.loop.sockets[s] = struct{}{}
	s.loop.count.sockets.Add(1)
	if s.end.role == roleDealer {
		s.loop.replays++
	}
}

// push adds an event to the inbox. Any goroutine may call it.
func (s *socket) push(e event) {
	l := s.loop
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.inbox.closed {
		return
	}
	e.arrived = time.Now()
	if s.end.role == roleSub && l.mu.unreported.IsZero() {
		l.mu.unreported = e.arrived
	}
	s.inbox.events = append(s.inbox.events, e)
	if e.kind == eventMessage {
		s.inbox.messages++
	}
	if !s.inbox.queued {
		s.inbox.queued = true
		l.mu.ready = append(l.mu.ready, s)
		l.signal()
	}
}

// waiting returns the number of messages in the inbox.
func (s *socket) waiting() int {
	s.loop.mu.Lock()
	defer s.loop.mu.Unlock()
	return s.inbox.messages
}

// drain handles up to eventsPerTurn events, and requeues the socket if it reaches that limit.
func (s *socket) drain() {
	l := s.loop
	for range eventsPerTurn {
		l.mu.Lock()
		if s.inbox.closed || len(s.inbox.events) == 0 {
			s.inbox.queued = false
			l.mu.Unlock()
			return
		}
		e := s.inbox.events[0]
		s.inbox.events[0] = event{}
		s.inbox.events = s.inbox.events[1:]
		if e.kind == eventMessage {
			s.inbox.messages--
		}
		l.mu.Unlock()
		s.handle(e)
	}
	l.mu.Lock()
	l.mu.ready = append(l.mu.ready, s)
	l.mu.Unlock()
}

func (s *socket) handle(e event) {
	c := &s.loop.count
	switch e.kind {
	case eventConnect:
		c.connects.Add(1)
		s.recv.OnConnect()
	case eventDisconnect:
		c.disconnects.Add(1)
		s.recv.OnDisconnect()
	case eventOversize:
		s.recv.OnOversize(e.frames, s.maxMessage)
	case eventPong:
		if e.pong.number == s.pings {
			s.recv.(subscription).OnPong(e.pong.drained)
		}
	case eventMessage:
		c.messages.Add(1)
		for _, f := range e.frames {
			c.bytes.Add(uint64(len(f)))
		}
		s.recv.deliver(e.frames[:min(len(e.frames), transport.MaxFrames)])
		for _, f := range e.frames {
			poison(f)
		}
	}
}

// poison fills by copying, because the race detector checks a range much faster than its single bytes.
func poison(frame []byte) {
	for n := copy(frame, []byte{poisonByte}); n < len(frame); n *= 2 {
		copy(frame[n:], frame[:n])
	}
}

// Close implements transport.Socket.
func (s *socket) Close() {
	if s.closed {
		return
	}
	s.closed = true
	delete(s.loop.sockets, s)
	s.loop.count.sockets.Add(-1)
	if s.end.role == roleDealer {
		s.loop.replays--
	}
	s.loop.mu.Lock()
	s.inbox.closed = true
	s.inbox.events = nil
	s.loop.mu.Unlock()

	n := s.loop.net
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closeLocked(s.end)
}

// subscription passes messages to the handler unchanged.
type subscription struct{ transport.SubscribeHandler }

func (s subscription) deliver(frames [][]byte) { s.OnMessage(frames) }

// Subscribe implements transport.Loop.
func (l *loop) Subscribe(cfg transport.SubscribeConfig, h transport.SubscribeHandler) (transport.Socket, error) {
	what := "subscribe " + cfg.Endpoint
	if l.closing {
		return nil, fmt.Errorf("%s: %w", what, transport.ErrClosed)
	}
	if err := checkName(cfg.Endpoint, cfg.Bind); err != nil {
		return nil, fmt.Errorf("subscribe: %w", err)
	}
	if cfg.HighWater < 0 || cfg.MaxMessage < 0 {
		return nil, fmt.Errorf("%s: HighWater %d and MaxMessage %d must not be negative", what, cfg.HighWater, cfg.MaxMessage)
	}
	if cfg.HighWater == 0 {
		cfg.HighWater = defaultReceiveHighWater
	}
	if cfg.MaxMessage == 0 {
		cfg.MaxMessage = defaultMaxMessage
	}
	s := l.newSocket(what, roleSub, cfg.MaxMessage, subscription{h})
	s.end.topic, s.end.highWater = cfg.Topic, cfg.HighWater
	if err := s.attach(cfg.Endpoint, cfg.Bind); err != nil {
		return nil, err
	}
	return flowSocket{s, cfg.Bind}, nil
}

func (s *socket) attach(name string, bind bool) error {
	n := s.loop.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if bind {
		if err := n.bindLocked(name, s.end); err != nil {
			return err
		}
	} else {
		n.connectLocked(name, s.end)
	}
	s.opened()
	return nil
}

// replay implements transport.ReplaySocket.
type replay struct {
	*socket
	transport.ReplayHandler
}

// deliver removes the empty delimiter.
func (r *replay) deliver(frames [][]byte) {
	if len(frames) > 0 && len(frames[0]) == 0 {
		frames = frames[1:]
	}
	r.OnReply(frames)
}

// OpenReplay implements transport.Loop.
func (l *loop) OpenReplay(name string, maxMessage int64, h transport.ReplayHandler) (transport.ReplaySocket, error) {
	what := "replay " + name
	if l.closing {
		return nil, fmt.Errorf("%s: %w", what, transport.ErrClosed)
	}
	if err := checkName(name, false); err != nil {
		return nil, fmt.Errorf("replay: %w", err)
	}
	r := &replay{ReplayHandler: h}
	if maxMessage <= 0 {
		maxMessage = defaultMaxMessage
	}
	r.socket = l.newSocket(what, roleDealer, maxMessage, r)
	if err := r.attach(name, false); err != nil {
		return nil, err
	}
	return r, nil
}

func sequence(seq uint64) []byte {
	return binary.BigEndian.AppendUint64(nil, seq)
}

func requestFrames(start uint64) [][]byte { return [][]byte{{}, sequence(start)} }

// Request implements transport.ReplaySocket.
func (r *replay) Request(start uint64) error {
	if r.closed {
		return fmt.Errorf("%s: request: %w", r.what, transport.ErrClosed)
	}
	n := r.loop.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(r.end.conns) == 0 {
		r.end.waiting = append(r.end.waiting, start)
		return nil
	}
	r.end.conns[0].toEngine.sendLocked(requestFrames(start))
	return nil
}

// Idle implements transport.ReplaySocket.
func (r *replay) Idle() bool {
	r.loop.mu.Lock()
	defer r.loop.mu.Unlock()
	return len(r.inbox.events) == 0
}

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
