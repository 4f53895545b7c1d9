package transport

import (
	"context"
	"errors"
	"net/netip"
	"time"
)

// Errors that all implementations return, wrapped with the operation and its subject.
var (
	// ErrEndpoint means that an endpoint has an invalid syntax, scheme, host or port.
	ErrEndpoint = errors.New("invalid endpoint")
	// ErrAddressInUse means that another socket is bound to the endpoint.
	ErrAddressInUse = errors.New("address in use")
	// ErrClosed means that the loop, network or socket is closed.
	ErrClosed = errors.New("closed")
)

// Network creates loops and the engine side of sockets. Package zmq implements it with real sockets. Package
// transporttest has an in-memory fake that can run inside a testing/synctest bubble.
type Network interface {
	// NewLoop returns a loop that has not started. name appears in logs and metrics.
	NewLoop(name string) (Loop, error)
	// NewPublisher opens the engine side of a stream: a PUB socket and, optionally, a ROUTER for replays. Only
	// one goroutine at a time may use the result.
	NewPublisher(cfg PublisherConfig) (Publisher, error)
	// LimitReadAhead bounds the memory for messages that are received but not yet handled, in bytes. It is safe for
	// concurrent use.
	LimitReadAhead(bytes int64)
}

// Loop is one goroutine that owns sockets. It runs their message handlers and connection events, its timers and
// posted functions, one at a time. State that only one loop accesses therefore needs no lock.
//
// Run, Post, Stats and Unreported may be called from any goroutine. All other methods must be called on the loop.
type Loop interface {
	// Run runs the loop until ctx is done, and then closes every socket and returns nil. An error means that the
	// loop could not start. Run may be called only once.
	Run(ctx context.Context) error
	// Post schedules fn to run on the loop, in call order. It blocks only for a lock. It returns false once the
	// loop is stopping. If it returns true, fn runs even if the loop is stopped first.
	Post(fn func()) bool

	// Subscribe opens a SUB socket. A connecting socket may not be connected yet when it returns. A binding
	// socket is bound by then, or the error wraps ErrAddressInUse if the address is taken.
	Subscribe(cfg SubscribeConfig, h SubscribeHandler) (Socket, error)
	// OpenReplay opens a DEALER to an engine's replay endpoint. maxMessage is as in SubscribeConfig.
	OpenReplay(endpoint string, maxMessage int64, h ReplayHandler) (ReplaySocket, error)
	// AfterFunc runs fn on the loop after d. The Timer's Stop reports whether it prevented the call.
	AfterFunc(d time.Duration, fn func()) Timer
	// Now returns the loop's time, which is virtual inside a synctest bubble.
	Now() time.Time
	// Stats returns the loop's counters.
	Stats() LoopStats

	// SetPace makes a busy loop read once per period, at the times given by UntilTogether, so that it is in step
	// with the consumer of its messages. The loop calls period before each pause, and may multiply the result while
	// CPU is short (LoopUsage.Pace). If period returns 0, the loop chooses the pause.
	SetPace(period func() time.Duration)
	// SetCongested suspends the fast detection of unreachable hosts, which would close working connections during
	// packet loss. Heartbeats still detect them.
	SetCongested(bool)
	// OnBacklog registers report, which the loop calls several times a second with the subscriptions that are
	// behind by LateAfter, and once with none when all have caught up. The slice is reused.
	OnBacklog(report func([]Backlog))
	// Unreported returns how old the unread input of a subscription may be if the loop is too late to report it, as
	// after a pause of the process; otherwise 0.
	Unreported(now time.Time) time.Duration
}

// LateAfter is the age from which unread input is reported. It leaves 50 ms of the staleness bound
// for the report to take effect.
const LateAfter = 200 * time.Millisecond

// Backlog describes a connection whose messages are handled late.
type Backlog struct {
	Handler SubscribeHandler
	Since   time.Time // no unread message arrived earlier
}

// Timer is a pending call of Loop.AfterFunc. Stop must be called on its loop.
type Timer interface{ Stop() bool }

// Socket is a subscription. Its methods must be called on its loop. Ping and SetIntake affect only the current
// connection of a connecting socket, and do nothing on a bound one.
type Socket interface {
	// CanPing reports whether the socket has connected to a publisher that responds to pings.
	CanPing() bool
	// Ping asks the publisher for a response, which the handler receives in OnPong. It replaces an unanswered ping.
	Ping()
	// SetIntake pauses or resumes the delivery of messages. Those that wait queue at the publisher. With buffer,
	// they queue in this process as far as its memory budget allows, as they do on a new connection. A connection
	// that the publisher closes resumes.
	SetIntake(paused, buffer bool)
	// Close closes the socket. The handler is not called afterwards.
	Close()
}

// MaxFrames is the number of ZeroMQ frames of a message that are passed to a handler. Further frames are
// dropped. Engines send at most four, plus a delimiter.
const MaxFrames = 16

// SubscribeConfig describes one subscription.
type SubscribeConfig struct {
	Endpoint string // scheme://address to connect to, or to bind if Bind is set
	Bind     bool   // push mode: this side binds, and any number of publishers connect
	Topic    string // byte prefix that messages must have; empty = all messages
	// OnPeer, if set, is called by a bound TCP socket before each OnConnect, OnMessage and OnDisconnect, with the
	// address of the publisher concerned.
	OnPeer func(netip.AddrPort)
	// HighWater is the receive high-water mark in messages; 0 = 200,000. Package zmq
	// applies it in bytes, at 1 KiB per message.
	HighWater int
	// MaxMessage limits the size of a ZeroMQ frame, in bytes; 0 = 64 MiB. A larger frame ends the connection.
	// So does a message that has further frames after its total size has exceeded the limit.
	MaxMessage int64
}

// ConnHandler receives the connection events of a subscription or a replay socket, on its loop.
type ConnHandler interface {
	// OnConnect reports that a connection has completed its ZMTP handshake. A bound socket reports
	// each publisher that connects.
	//
	// On a connecting socket, OnConnect separates two connections: all messages of the old one precede it, and all
	// messages of the new one follow it. The subscription reaches the publisher slightly later, so messages
	// published right after the call may be missed.
	OnConnect()
	// OnDisconnect reports a lost connection. Messages may have been lost with it, and others that were already
	// received may still be delivered. The socket reconnects automatically with backoff. On a bound socket, the
	// peer may never have completed the handshake.
	OnDisconnect()
	// OnConnectFailure reports a failed attempt to connect, or to accept a publisher. The socket tries again.
	OnConnectFailure(err error)
	// OnOversize precedes OnDisconnect if a frame larger than limit ends the connection of a connecting socket. It
	// receives the message's frames before the oversized one, unchanged. They are valid only during the call.
	OnOversize(frames [][]byte, limit int64)
}

// SubscribeHandler receives the events of a subscription, on its loop.
type SubscribeHandler interface {
	ConnHandler
	// OnMessage receives the frames of one message, up to MaxFrames. They are valid only during the call.
	OnMessage(frames [][]byte)
	// OnPong reports the response to Socket.Ping. If drained is true, the publisher had no backlog, so every
	// message that it sent before the ping has been delivered.
	OnPong(drained bool)
	// Prefetch loads the state that is stage pointers away from the handler into the CPU cache, and changes
	// nothing. A loop that has messages for several handlers calls each stage on all of them before the next stage,
	// so that their cache misses overlap.
	Prefetch(stage int)
}

// PrefetchStages is the number of stages of SubscribeHandler.Prefetch.
const PrefetchStages = 5

// ReplayHandler receives the events of a replay socket, on its loop.
type ReplayHandler interface {
	ConnHandler
	// OnReply receives the frames of one reply that follow the empty delimiter, unchanged.
	OnReply(frames [][]byte)
}

// NopHandler ignores all events other than messages and replies. A handler that needs only some embeds it.
type NopHandler struct{}

// OnConnect implements ConnHandler.
func (NopHandler) OnConnect() {}

// OnDisconnect implements ConnHandler.
func (NopHandler) OnDisconnect() {}

// OnConnectFailure implements ConnHandler.
func (NopHandler) OnConnectFailure(error) {}

// OnOversize implements ConnHandler.
func (NopHandler) OnOversize([][]byte, int64) {}

// OnPong implements SubscribeHandler.
func (NopHandler) OnPong(bool) {}

// Prefetch implements SubscribeHandler.
func (NopHandler) Prefetch(int) {}

// ErrWrongPeer is wrapped by a failure if something listens at the endpoint, but not the expected kind of socket.
var ErrWrongPeer = errors.New("wrong kind of socket")

// ErrUnknownHost is wrapped by a failure if the endpoint's host name has no address.
var ErrUnknownHost = errors.New("unknown host")

// ReplaySocket requests replays from an engine. Its methods must be called on its loop.
type ReplaySocket interface {
	// Request requests all buffered batches from sequence start on, with the message [empty][8 bytes big-endian].
	// The replies go to the handler. The socket queues the request until it is connected.
	Request(start uint64) error
	// Idle reports whether all replies received so far have been passed to the handler.
	Idle() bool
	// Close closes the socket. The handler is not called afterwards.
	Close()
}

// LoopStats counts a loop's activity since it started.
type LoopStats struct {
	Name         string
	Sockets      int
	Messages     uint64
	Bytes        uint64
	Wakeups      uint64
	Tasks        uint64 // posted functions that have run
	Connects     uint64
	Disconnects  uint64
	PendingPosts int
	Busy         time.Duration // total wall time outside waits for work; 0 if it is not measured
}

// PublisherConfig describes the engine side of a stream.
type PublisherConfig struct {
	Endpoint       string // of the PUB socket; the system chooses a port given as 0 or *, see Publisher.Endpoint
	Connect        bool   // push mode: the PUB connects to a bound SUB
	ReplayEndpoint string // of the ROUTER that serves replay requests; empty = none
	Buffer         int    // batches kept for replay; 0 = 10,000 (vLLM's default)
	HighWater      int    // send high-water mark; 0 = 100,000 (vLLM's default)
	// FourFrames makes replay replies include the topic, as in vLLM 0.26 and later and in TensorRT-LLM. Otherwise
	// they have three frames, as in older vLLM and in SGLang.
	FourFrames bool
	// NoPings makes the sockets only respond to heartbeats, as those of vLLM, SGLang and Dynamo do.
	NoPings bool
}

// Publisher is a mock engine's pair of sockets.
type Publisher interface {
	// Publish sends [topic][seq, 8 bytes big-endian][payload] and keeps the batch
	// for replay. The payload is copied.
	Publish(topic string, seq uint64, payload []byte) error
	// Record keeps a batch for replay without sending it, which simulates a lost batch.
	Record(topic string, seq uint64, payload []byte) error
	// SendRaw sends arbitrary frames without keeping them for replay. Tests use it for malformed messages.
	SendRaw(frames ...[]byte) error
	// ForgetReplay empties the replay buffer, as an engine restart does.
	ForgetReplay() error
	// Endpoint and ReplayEndpoint return the addresses in use, with real ports.
	Endpoint() string
	ReplayEndpoint() string
	// Close waits up to a second for queued messages to be sent, and closes both sockets.
	Close() error
}
