package zmq

import (
	"bytes"
	"fmt"
	"math"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/framing"
)

var (
	subHandshake    = framing.AppendHandshake(nil, "SUB", "")
	dealerHandshake = framing.AppendHandshake(nil, "DEALER", "")
)

// subscription is a SUB socket. It is immutable after construction.
type subscription struct {
	transport.SubscribeHandler
	topic []byte // prefix that messages must have
}

func (s *subscription) connected(c *conn) {
	c.send(framing.AppendFrame(nil, 0, append([]byte{1}, s.topic...))) // 1 = subscribe
	s.OnConnect()
}

// deliver filters by topic, which ZeroMQ does not require of a publisher.
func (s *subscription) deliver(frames [][]byte) {
	if bytes.HasPrefix(frames[0], s.topic) {
		s.OnMessage(frames)
	}
}

// Subscribe implements transport.Loop.
func (l *loop) Subscribe(cfg transport.SubscribeConfig, h transport.SubscribeHandler) (transport.Socket, error) {
	what := "subscribe " + cfg.Endpoint
	if l.closing {
		return nil, fmt.Errorf("%s: %w", what, transport.ErrClosed)
	}
	e, err := parseEndpoint(cfg.Endpoint, cfg.Bind)
	if err != nil {
		return nil, fmt.Errorf("subscribe: %w", err)
	}
	if cfg.HighWater < 0 || cfg.MaxMessage < 0 {
		return nil, fmt.Errorf("%s: HighWater %d and MaxMessage %d must not be negative", what, cfg.HighWater, cfg.MaxMessage)
	}
	if err := l.net.checkReplayReserve(); err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	if cfg.HighWater == 0 {
		cfg.HighWater = defaultReceiveHighWater
	}
	if cfg.MaxMessage == 0 {
		cfg.MaxMessage = defaultMaxMessage
	}
	r := role{
		handshake: subHandshake, peerTypes: []string{"PUB", "XPUB"}, keepAlive: true,
		maxMessage: cfg.MaxMessage, readAhead: int64(min(cfg.HighWater, math.MaxInt32)) * nominalMessage,
	}
	sub := &subscription{SubscribeHandler: h, topic: []byte(cfg.Topic)}
	r.subscription = sub
	var s transport.Socket
	if cfg.Bind {
		s, err = l.listen(what, e, r, sub, cfg.OnPeer)
	} else {
		s, err = l.dial(what, e, r, sub)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// replay is a DEALER socket to an engine's ROUTER. It belongs to the loop goroutine.
type replay struct {
	transport.ReplayHandler
	dialer  *dialer
	waiting []byte // encoded requests that wait for an established connection
	counted bool   // counted in loop.newReplays, until the first reply or Close
}

// OpenReplay implements transport.Loop.
func (l *loop) OpenReplay(text string, maxMessage int64, h transport.ReplayHandler) (transport.ReplaySocket, error) {
	what := "replay " + text
	if l.closing {
		return nil, fmt.Errorf("%s: %w", what, transport.ErrClosed)
	}
	e, err := parseEndpoint(text, false)
	if err != nil {
		return nil, fmt.Errorf("replay: %w", err)
	}
	r := &replay{ReplayHandler: h}
	if maxMessage <= 0 {
		maxMessage = defaultMaxMessage
	}
	// Replays yield to live streams, where a delayed removal leaves a score too high. Only the
	// network's budget limits their read-ahead: the engine silently drops what it cannot send.
	r.dialer, err = l.dial(what, e, role{
		handshake: dealerHandshake, peerTypes: []string{"ROUTER", "REP", "DEALER"},
		maxMessage: maxMessage, readAhead: math.MaxInt64, lowPriority: true,
	}, r)
	if err != nil {
		return nil, err
	}
	r.counted = true
	l.replays++
	l.newReplays++
	return r, nil
}

func (r *replay) uncount() {
	if r.counted {
		r.counted = false
		r.dialer.loop.newReplays--
	}
}

func (r *replay) connected(c *conn) {
	c.send(r.waiting)
	r.waiting = nil
	r.OnConnect()
}

// deliver removes the empty delimiter. A reply without one is passed on whole.
func (r *replay) deliver(frames [][]byte) {
	r.uncount()
	if len(frames[0]) == 0 {
		frames = frames[1:]
	}
	r.OnReply(frames)
}

// Request implements transport.ReplaySocket.
func (r *replay) Request(start uint64) error {
	if r.dialer.closed {
		return fmt.Errorf("%s: request: %w", r.dialer.what, transport.ErrClosed)
	}
	seq := sequence(start)
	request := framing.AppendFrame(framing.AppendFrame(nil, framing.More, nil), 0, seq[:])
	if c := r.dialer.conn; c != nil && c.established {
		c.send(request)
	} else {
		r.waiting = append(r.waiting, request...)
	}
	return nil
}

// Idle implements transport.ReplaySocket.
func (r *replay) Idle() bool {
	c := r.dialer.conn
	return c == nil || !c.queued && c.unread() == 0
}

// Close implements transport.ReplaySocket.
func (r *replay) Close() {
	r.uncount()
	if !r.dialer.closed {
		r.dialer.loop.replays--
	}
	r.dialer.Close()
}
