package zmq

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	zmq4 "github.com/pebbe/zmq4"

	"github.com/kvcluster/kvcluster/transport"
)

// Limits of a publisher's command queue. Publish blocks when the queue is full, as vLLM's publisher does.
const (
	maxQueuedCommands = 16_384
	maxQueuedBytes    = 64 << 20
)

// publisher implements transport.Publisher. Its sockets belong to one of the
// network's publisher loops; the methods queue commands for it.
type publisher struct {
	// Immutable after construction.
	cfg  transport.PublisherConfig
	net  *Network
	loop *engineLoop

	// These fields belong to the loop goroutine.
	pub     *socket
	router  *socket   // nil without a replay endpoint
	ring    ring      // replay buffer
	running []command // commands that flush is executing

	// The addresses in use, with real ports. Immutable once NewPublisher returns.
	endpoint, replayEndpoint string

	// mu guards the fields that it contains.
	mu struct {
		sync.Mutex
		notFull  sync.Cond // broadcast when flush takes the queue, and by Close
		queue    []command // commands that flush has not taken yet
		bytes    int       // payload bytes in queue
		posted   bool      // a flush is posted to the loop
		closed   bool      // Close was called
		closeErr error     // result of the first Close
	}
}

type commandKind uint8

const (
	commandPublish commandKind = iota
	commandRecord
	commandRaw
	commandForget
)

// command is one queued call of a publisher method.
type command struct {
	kind   commandKind
	rec    record   // for commandPublish and commandRecord
	frames [][]byte // for commandRaw
}

// NewPublisher implements transport.Network. Publishers share Config.PublisherLoops loops, so a mock fleet
// of thousands needs only a few threads.
func (n *Network) NewPublisher(cfg transport.PublisherConfig) (transport.Publisher, error) {
	pe, err := parseEndpoint(cfg.Endpoint, !cfg.Connect)
	if err != nil {
		return nil, fmt.Errorf("publisher: %w", err)
	}
	var re endpoint
	if cfg.ReplayEndpoint != "" {
		if re, err = parseEndpoint(cfg.ReplayEndpoint, true); err != nil {
			return nil, fmt.Errorf("publisher replay: %w", err)
		}
	}
	if cfg.Buffer < 0 || cfg.HighWater < 0 {
		return nil, fmt.Errorf("publisher %s: Buffer %d and HighWater %d must not be negative", cfg.Endpoint, cfg.Buffer, cfg.HighWater)
	}
	if cfg.Buffer == 0 {
		cfg.Buffer = defaultReplayBuffer
	}
	if cfg.HighWater == 0 {
		cfg.HighWater = defaultSendHighWater
	}
	p := &publisher{cfg: cfg, net: n, ring: ring{limit: cfg.Buffer}}
	p.mu.notFull.L = &p.mu.Mutex
	if p.loop, err = n.engineLoop(); err != nil {
		return nil, fmt.Errorf("publisher %s: %w", cfg.Endpoint, err)
	}
	if err := p.onLoop(func() error { return p.open(pe, re) }); err != nil {
		n.release()
		return nil, err
	}
	return p, nil
}

// onLoop runs fn on the publisher's loop and waits for it.
func (p *publisher) onLoop(fn func() error) error {
	result := make(chan error, 1)
	if !p.loop.Post(func() { result <- fn() }) {
		return fmt.Errorf("publisher %s: loop ended: %w", p.cfg.Endpoint, transport.ErrClosed)
	}
	return <-result
}

func (p *publisher) open(pe, re endpoint) (err error) {
	defer func() {
		if err != nil && p.pub != nil {
			p.pub.Close()
		}
	}()
	p.pub, err = p.loop.newSocket(zmq4.PUB, "publish "+pe.text, nil, func(zs *zmq4.Socket) error {
		if err := errors.Join(pe.tune(zs, !p.cfg.NoPings, -1), zs.SetSndhwm(p.cfg.HighWater)); err != nil {
			return fmt.Errorf("publisher %s: %w", pe.text, err)
		}
		if p.cfg.Connect {
			return pe.connect(zs)
		}
		return pe.bind(zs)
	})
	if err != nil {
		return err
	}
	if p.endpoint, err = p.pub.zs.GetLastEndpoint(); err != nil {
		return fmt.Errorf("publisher %s: %w", pe.text, err)
	}
	if re.text == "" {
		return nil
	}
	// The ROUTER keeps libzmq's default high-water marks of 1,000, as it does in engines.
	p.router, err = p.loop.newSocket(zmq4.ROUTER, "replay "+re.text, (*replayServer)(p).deliver, func(zs *zmq4.Socket) error {
		if err := re.tune(zs, !p.cfg.NoPings, 1<<20); err != nil {
			return fmt.Errorf("publisher replay %s: %w", re.text, err)
		}
		return re.bind(zs)
	})
	if err != nil {
		return err
	}
	if p.replayEndpoint, err = p.router.zs.GetLastEndpoint(); err != nil {
		p.router.Close()
		return fmt.Errorf("publisher replay %s: %w", re.text, err)
	}
	return nil
}

// enqueue queues a command for the loop. It blocks while the queue is full.
func (p *publisher) enqueue(op string, c command) error {
	size := len(c.rec.payload)
	for _, f := range c.frames {
		size += len(f)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for !p.mu.closed && len(p.mu.queue) > 0 && (len(p.mu.queue) >= maxQueuedCommands || p.mu.bytes+size > maxQueuedBytes) {
		p.mu.notFull.Wait()
	}
	if p.mu.closed {
		return fmt.Errorf("%s on %s: %w", op, p.cfg.Endpoint, transport.ErrClosed)
	}
	p.mu.queue = append(p.mu.queue, c)
	p.mu.bytes += size
	if p.mu.posted {
		return nil
	}
	if !p.loop.Post(p.flush) {
		return fmt.Errorf("%s on %s: %w", op, p.cfg.Endpoint, transport.ErrClosed)
	}
	p.mu.posted = true
	return nil
}

// Publish implements transport.Publisher.
func (p *publisher) Publish(topic string, seq uint64, payload []byte) error {
	return p.enqueue("publish", command{kind: commandPublish, rec: record{[]byte(topic), seq, slices.Clone(payload)}})
}

// Record implements transport.Publisher.
func (p *publisher) Record(topic string, seq uint64, payload []byte) error {
	return p.enqueue("record", command{kind: commandRecord, rec: record{[]byte(topic), seq, slices.Clone(payload)}})
}

// SendRaw implements transport.Publisher.
func (p *publisher) SendRaw(frames ...[]byte) error {
	if len(frames) == 0 {
		return fmt.Errorf("send on %s: a message has at least one frame", p.cfg.Endpoint)
	}
	c := command{kind: commandRaw, frames: make([][]byte, len(frames))}
	for i, f := range frames {
		c.frames[i] = slices.Clone(f)
	}
	return p.enqueue("send", c)
}

// ForgetReplay implements transport.Publisher.
func (p *publisher) ForgetReplay() error {
	return p.enqueue("forget replay", command{kind: commandForget})
}

// Endpoint implements transport.Publisher.
func (p *publisher) Endpoint() string { return p.endpoint }

// ReplayEndpoint implements transport.Publisher.
func (p *publisher) ReplayEndpoint() string { return p.replayEndpoint }

// flush executes the queued commands. It runs on the loop.
func (p *publisher) flush() {
	p.mu.Lock()
	p.running, p.mu.queue = p.mu.queue, p.running[:0]
	p.mu.bytes, p.mu.posted = 0, false
	p.mu.notFull.Broadcast()
	p.mu.Unlock()
	for i := range p.running {
		p.do(&p.running[i])
	}
	clear(p.running)
}

func (p *publisher) do(c *command) {
	var err error
	switch c.kind {
	case commandPublish:
		p.ring.add(c.rec)
		seq := sequence(c.rec.seq)
		err = p.pub.send(c.rec.topic, seq[:], c.rec.payload)
	case commandRecord:
		p.ring.add(c.rec)
	case commandRaw:
		err = p.pub.send(c.frames...)
	case commandForget:
		p.ring.forget()
	}
	if err != nil {
		p.loop.log.Error("send failed", "socket", p.pub.what, "error", err)
	}
}

// replayServer is the publisher as the receiver of its ROUTER.
type replayServer publisher

// deliver serves one replay request: [identity][empty][start, 8 bytes]. It silently drops any other
// message, as engines do.
func (r *replayServer) deliver(frames [][]byte) {
	if len(frames) != 3 || len(frames[1]) != 0 || len(frames[2]) != 8 {
		return
	}
	// Execute queued commands first, so that the replay includes all batches published before the request.
	(*publisher)(r).flush()
	identity, start := frames[0], binary.BigEndian.Uint64(frames[2])
	r.ring.from(start, func(rec record) {
		r.reply(identity, rec.topic, sequence(rec.seq), rec.payload)
	})
	r.reply(identity, nil, sequence(^uint64(0)), nil) // the end marker
	// A send makes libzmq process its internal commands, which may consume the ZMQ_FD edge of another
	// request. Drain the socket again so that no request is missed.
	r.loop.enqueue(&r.router.watched)
}

// reply sends one reply. libzmq drops a reply beyond the peer's high-water mark and still reports success.
func (r *replayServer) reply(identity, topic []byte, seq [8]byte, payload []byte) {
	var err error
	if r.cfg.FourFrames {
		err = r.router.send(identity, nil, topic, seq[:], payload)
	} else {
		err = r.router.send(identity, nil, seq[:], payload)
	}
	if err != nil {
		r.loop.log.Error("reply failed", "socket", r.router.what, "error", err)
	}
}

// Close implements transport.Publisher. The addresses can be bound again when it returns. Queued messages
// are still sent for up to one second, while the network is open.
func (p *publisher) Close() error {
	p.mu.Lock()
	if p.mu.closed {
		defer p.mu.Unlock()
		return p.mu.closeErr
	}
	p.mu.closed = true
	p.mu.notFull.Broadcast()
	p.mu.Unlock()

	var pairs []*zmq4.Socket
	err := p.onLoop(func() (err error) {
		pairs, err = p.shut()
		return err
	})
	// Wait here instead of on the loop, which also serves other publishers.
	for _, pair := range pairs {
		err = errors.Join(err, p.net.awaitClosed(pair))
	}
	if err != nil {
		err = fmt.Errorf("close publisher %s: %w", p.cfg.Endpoint, err)
	}
	p.mu.Lock()
	p.mu.closeErr = err
	p.mu.Unlock()
	p.net.release()
	return err
}

// shut sends the queued commands and closes the sockets. It runs on the loop, and returns one monitor per
// bound socket, which reports when the address is free.
func (p *publisher) shut() (pairs []*zmq4.Socket, err error) {
	p.flush()
	for _, s := range []*socket{p.pub, p.router} {
		if s == nil {
			continue
		}
		err = errors.Join(err, s.zs.SetLinger(publisherLinger))
		if s != p.pub || !p.cfg.Connect {
			pair, perr := s.watchClosing()
			err = errors.Join(err, perr)
			if pair != nil {
				pairs = append(pairs, pair)
			}
		}
		s.Close()
	}
	return pairs, err
}

// watchClosing returns a monitor that reports when the I/O thread has closed the socket's listener. Close
// waits for that, because a restarted engine binds the same address immediately.
//
// Unbinding would need no monitor, but it ends the connections without sending the queued messages.
//
// The monitor subscribes to events of which exactly one occurs. libzmq sends events with a blocking call, so
// an event after the monitor is closed, such as MONITOR_STOPPED, would block an I/O thread or the thread
// that closes sockets forever.
func (s *socket) watchClosing() (*zmq4.Socket, error) {
	name := fmt.Sprintf("inproc://monitor-%d", s.loop.net.monitors.Add(1))
	if err := s.zs.Monitor(name, zmq4.EVENT_CLOSED|zmq4.EVENT_CLOSE_FAILED); err != nil {
		return nil, err
	}
	pair, err := s.loop.ctx.NewSocket(zmq4.PAIR)
	if err != nil {
		return nil, errors.Join(err, s.zs.Monitor("", 0))
	}
	if err := errors.Join(pair.SetLinger(0), pair.SetRcvtimeo(2*publisherLinger), pair.Connect(name)); err != nil {
		return nil, errors.Join(err, s.zs.Monitor("", 0), pair.Close())
	}
	return pair, nil
}

// awaitClosed waits for the event of a monitor from watchClosing, and closes the monitor once it has arrived.
func (n *Network) awaitClosed(pair *zmq4.Socket) error {
	_, _, _, err := pair.RecvEvent(0)
	if err == nil {
		return pair.Close()
	}
	// The event may still arrive, so the monitor stays open until the network is closed.
	n.mu.Lock()
	n.mu.pendingMonitors = append(n.mu.pendingMonitors, pair)
	n.mu.Unlock()
	return fmt.Errorf("an address is still bound after %v: %w", 2*publisherLinger, err)
}

// record is one batch as an engine keeps it for replay.
type record struct {
	topic   []byte
	seq     uint64
	payload []byte
}

func sequence(seq uint64) (b [8]byte) {
	binary.BigEndian.PutUint64(b[:], seq)
	return b
}

// ring is a publisher's replay buffer. It keeps the newest batches in order. The loop goroutine owns it.
type ring struct {
	records []record
	limit   int // maximum number of records
	first   int // index of the oldest, once the ring is full
}

func (r *ring) add(rec record) {
	if len(r.records) < r.limit {
		r.records = append(r.records, rec)
		return
	}
	r.records[r.first] = rec
	r.first = (r.first + 1) % r.limit
}

func (r *ring) forget() {
	clear(r.records)
	r.records, r.first = r.records[:0], 0
}

// from calls fn with every batch of sequence start or higher, oldest first.
func (r *ring) from(start uint64, fn func(record)) {
	for i := range r.records {
		if rec := r.records[(r.first+i)%len(r.records)]; rec.seq >= start {
			fn(rec)
		}
	}
}
