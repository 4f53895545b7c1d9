package link

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Hub manages one node's links to all of its peers. Its methods are safe for concurrent use. Only Call, Listen,
// Run and PeerStats block for more than a brief lock.
//
// Lock order, outermost first:
//
//	dispatch    serializes session messages and ticks; held while the Handler runs
//	peer.out    one peer's outgoing state machine; never held while the Handler runs
//	peer.acks   one peer's acknowledgement state
//	calls.mu    RPCs
//	mu          changes of the mesh and of the set of peers
type Hub struct {
	// The fields up to calls are immutable after New, atomic, or have their own lock.
	cfg        Config
	net        transport.MeshNetwork
	handler    Handler
	log        *slog.Logger
	tag        uint32                           // clusterTag of the cluster's name
	start      time.Time                        // origin of the hub's clock
	frames     atomic.Uint64                    // frames accepted so far
	load       transport.Load                   // derives CoalescePeriod from the rate of frames
	wake       chan struct{}                    // wakes Run for work that can wait for the next batch; see CoalesceDelay
	wakeUrgent chan struct{}                    // wakes Run for work that waits only for FlushDelay
	ready      chan struct{}                    // closed when Run starts
	running    atomic.Bool                      // Run is in its loop; messages are dropped after that
	tickNeeded atomic.Bool                      // Run must tick before the next scheduled time
	queued     atomic.Bool                      // frames wait for the next flush
	urgent     atomic.Bool                      // Send has signaled wakeUrgent since the last flush
	flushed    atomic.Int64                     // clock: the last flush that had frames or acknowledgements
	sent       atomic.Bool                      // such a flush happened since Run last checked
	due        atomic.Int64                     // clock: when Run's timer fires; farFuture while Run is working
	peers      atomic.Pointer[map[string]*peer] // replaced under mu
	calls      *calls

	mesh atomic.Pointer[transport.Mesh] // nil before Listen and after Run; replaced under mu

	receivesSince atomic.Int64 // clock: when the latest suspension ended; farFuture during one

	attempts atomic.Uint64 // numbers the attempts to open a session, across all peers
	memory   blocks        // pool for retained frames

	// dispatch guards its fields, each peer's incoming state machine and each peer's route.
	dispatch struct {
		sync.Mutex
		granted uint64          // number of the latest incoming session granted
		events  []outEvent      // scratch space of deliverEvents
		ack     []byte          // scratch space for an acknowledgement
		logged  map[string]bool // problems that have been logged, by peer and reason
		leaving []*peer         // removed peers whose last sessions have not lapsed yet

		overloadEnds clock // see warnOfRelay
	}

	// mu guards its fields and serializes changes to mesh and peers.
	mu struct {
		sync.Mutex
		removed []*peer // removed peers whose state machines the next tick stops
		started bool    // Run has been called
		ended   bool    // Run has stopped
	}

	// count holds the counters of Stats.
	count struct {
		unknownPeers, refused, malformed atomic.Uint64
		relayed                          atomic.Uint64 // bytes
	}
}

// peer is the state of the links to and from one node given to SetPeers.
type peer struct {
	name     string      // immutable
	endpoint string      // guarded by Hub.mu
	tx       transmit    // sends on the current route; immutable
	route    route       // see route for its guards
	dirty    atomic.Bool // out has frames to flush

	requests seenRequests // guarded by calls.mu
	inline   inlineShare

	in    *incoming               // guarded by Hub.dispatch
	ended atomic.Pointer[Session] // the latest incoming session passed to Hub.End

	// live publishes the active incoming session to goroutines that do not hold Hub.dispatch.
	live atomic.Pointer[liveSession]

	// out is the outgoing state machine and its lock.
	out struct {
		sync.Mutex
		*outgoing
	}
	// acks is the acknowledgement state of the incoming session, and its lock.
	acks struct {
		sync.Mutex
		session   Session        // the active incoming session
		delivered uint64         // latest frame passed to the Handler
		applied   uint64         // latest frame passed to Hub.Ack
		backlog   []backlogEntry // announced frames beyond applied, oldest first
		dirty     bool           // an acknowledgement must be sent
		since     clock          // when dirty became true
		newBytes  int64          // bytes delivered since the last acknowledgement
		at        clock          // when the last acknowledgement was sent
	}

	transit      transit      // see Hub.AppendTransits
	backlogSince atomic.Int64 // clock of acks.backlog[0], 0 = none; stored under acks
	workingSince atomic.Int64 // since when acks.applied has been below acks.delivered, 0 = it is not; likewise
	serving      atomic.Int64 // RPCs of this peer that are being served

	// Bytes sent to the peer: for the sessions of both directions, and for RPCs.
	sessionBytes, callBytes atomic.Uint64
}

// liveSession is an incoming session and the time until which it is current.
type liveSession struct {
	session Session
	until   atomic.Int64 // clock; 0 = not current
}

// New returns a hub. It opens no socket and starts no goroutine before Listen or Run.
func New(cfg Config, net transport.MeshNetwork, handler Handler) (*Hub, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	h := &Hub{
		cfg: cfg, net: net, handler: handler,
		log:        cfg.Logger.With("link", cfg.Name),
		tag:        clusterTag(cfg.Cluster),
		wake:       make(chan struct{}, 1),
		wakeUrgent: make(chan struct{}, 1),
		ready:      make(chan struct{}),
	}
	h.start = clockOrigin(h.net.Now(), cfg.Idle)
	h.dispatch.logged = map[string]bool{}
	h.peers.Store(&map[string]*peer{})
	h.calls = newCalls(h)
	h.calls.setQuick(methodServing, quickMethod{serve: h.calls.serveServing})
	h.calls.setQuick(methodRoundTrip, quickMethod{serve: func(string, []byte) ([]byte, bool) { return nil, true }})
	return h, nil
}

// clockOrigin returns the origin of the clock of a hub created at now. The origin lies in the past, so the
// clock is never 0. It is aligned so that multiples of idle fall at the same wall-clock time on all nodes.
// Idle messages then arrive together and wake a node once instead of once per peer.
func clockOrigin(now time.Time, idle time.Duration) time.Time {
	return now.Add(transport.UntilTogether(now, idle) - idle - 1)
}

func (h *Hub) now() clock { return h.net.Now().Sub(h.start) }

// Listen binds the hub's socket and returns the endpoint in use. Incoming messages block until Run starts, so a
// hub that listens must also be run.
func (h *Hub) Listen() (endpoint string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.ended {
		return "", fmt.Errorf("link %s: listen: %w", h.cfg.Name, ErrClosed)
	}
	if mesh := h.currentMesh(); mesh != nil {
		return mesh.Endpoint(), nil
	}
	mesh, err := h.net.NewMesh(transport.MeshConfig{
		Name: h.cfg.Name, Bind: h.cfg.Bind, Handler: h.receive, Concurrent: true, Logger: h.cfg.Logger,
		// The largest message is one maximum payload plus headers.
		MaxMessage: int64(h.cfg.MaxPayload) + packBytes,
	})
	if err != nil {
		return "", fmt.Errorf("link %s: %w", h.cfg.Name, err)
	}
	for _, p := range *h.peers.Load() {
		if err := mesh.SetPeer(p.name, p.endpoint); err != nil {
			mesh.Close()
			return "", fmt.Errorf("link %s: %w", h.cfg.Name, err)
		}
	}
	h.mesh.Store(&mesh)
	return mesh.Endpoint(), nil
}

// currentMesh returns nil unless the hub listens.
func (h *Hub) currentMesh() transport.Mesh {
	if mesh := h.mesh.Load(); mesh != nil {
		return *mesh
	}
	return nil
}

// Run operates the hub until ctx is done. It calls Listen if necessary. When it returns, the Handler is no
// longer called, all RPCs have ended and the address is free. Run may be called only once.
func (h *Hub) Run(ctx context.Context) error {
	h.mu.Lock()
	started := h.mu.started
	h.mu.started = true
	h.mu.Unlock()
	if started {
		return fmt.Errorf("link %s: run: %w", h.cfg.Name, ErrClosed)
	}
	if _, err := h.Listen(); err != nil {
		return err
	}
	h.running.Store(true)
	close(h.ready)
	timer := time.NewTimer(0)
	defer timer.Stop()
	every := tickEvery(&h.cfg)
	h.due.Store(farFuture)
	for next := clock(0); ctx.Err() == nil; {
		now := h.now()
		soon := (now/every + 1) * every
		if h.tickNeeded.Swap(false) || now >= next {
			next = max(soon, h.tick())
		}
		due := h.flush()
		if h.sent.Swap(false) { // tick soon, in case the transmission is lost
			next = min(next, soon)
		}
		if every := h.CoalescePeriod(); every > 0 && due != farFuture { // delay acknowledgements until the next batch, when the node wakes anyway
			due += every - due%every
		}
		due = min(next, due)
		timer.Reset(max(due-h.now(), 0))
		h.due.Store(int64(due))
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-h.wake:
			h.awaitFlush(ctx, timer, cmp.Or(h.untilBatchTick(), h.flushWait(h.cfg.FlushDelay)), h.wakeUrgent)
		case <-h.wakeUrgent:
			h.awaitFlush(ctx, timer, h.flushWait(h.cfg.FlushDelay), nil)
		}
		h.due.Store(farFuture)
	}
	h.running.Store(false)
	h.leave()
	h.mu.Lock()
	h.mu.ended = true
	mesh := h.currentMesh()
	h.mesh.Store(nil)
	h.mu.Unlock()
	h.calls.end()
	return mesh.Close()
}

// leave ends all incoming sessions and sends Over to their senders. No session is current after it returns.
func (h *Hub) leave() {
	h.dispatch.Lock()
	defer h.dispatch.Unlock()
	for _, p := range *h.peers.Load() {
		p.in.leave(p.tx)
		p.publish()
	}
}

// farFuture is later than any real deadline. While Hub.due has this value, wakeBefore always signals Run.
const farFuture = 1 << 62

// awaitFlush sleeps for left. After a signal on wakeUrgent, it waits only for the end of FlushDelay instead.
func (h *Hub) awaitFlush(ctx context.Context, timer *time.Timer, left time.Duration, wakeUrgent <-chan struct{}) {
	if left <= 0 {
		return
	}
	timer.Reset(left)
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-wakeUrgent:
		h.awaitFlush(ctx, timer, h.flushWait(h.cfg.FlushDelay), nil)
	}
}

// untilBatchTick returns the time until all hubs transmit their queued frames. It returns 0 if this hub's frame
// rate is too low for batching.
func (h *Hub) untilBatchTick() time.Duration {
	every := h.CoalescePeriod()
	if every == 0 {
		return 0
	}
	return transport.UntilTogether(time.Now(), every)
}

// periodPerPeer bounds the cost of a short period. In each, a node may send a message to every peer and receive one,
// which takes about 50 µs.
const periodPerPeer = 1250 * time.Microsecond

// CoalescePeriod returns how often queued frames are transmitted at the current rate; 0 = at once. It is CoalesceDelay,
// halved as often as the number of peers allows. A caller that is short of CPU flushes less often.
func (h *Hub) CoalescePeriod() time.Duration {
	least := periodPerPeer * time.Duration(max(2, len(*h.peers.Load())))
	period := h.cfg.CoalesceDelay
	for period/2 >= least {
		period /= 2
	}
	return h.load.Delay(time.Now(), h.frames.Load(), period)
}

// flushWait returns the time until least has passed since the last flush. The result may be negative.
func (h *Hub) flushWait(least time.Duration) time.Duration {
	return clock(h.flushed.Load()) + least - h.now()
}

// wakeBefore wakes Run unless its timer fires by at.
func (h *Hub) wakeBefore(at clock) {
	if clock(h.due.Load()) > at {
		signal(h.wake)
	}
}

// tickSoon makes Run tick after at most FlushDelay.
func (h *Hub) tickSoon() {
	h.tickNeeded.Store(true)
	signal(h.wakeUrgent)
}

func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// transmitTo returns a function that sends to p on its current route and counts the bytes.
func (h *Hub) transmitTo(p *peer) transmit {
	return func(parts ...[]byte) bool {
		if h.drops(kind(parts[0][3])) {
			return false
		}
		size, k := 0, kind(parts[0][3])
		for _, b := range parts {
			size += len(b)
		}
		if !h.transmit(p, p.route.via.Load(), parts...) {
			return false
		}
		if k == kindRequest || k == kindResponse || k == kindCancel {
			p.callBytes.Add(uint64(size))
		} else {
			p.sessionBytes.Add(uint64(size))
		}
		return true
	}
}

// Send appends a copy of payload to an outgoing session as one frame, and returns the frame's number. It does
// not block. ErrDown means that the session had already ended, and ErrFull that this call ended it.
func (h *Hub) Send(s Session, payload []byte) (uint64, error) {
	n, err := h.Queue(s, payload)
	if err == nil && !h.urgent.Swap(true) {
		signal(h.wakeUrgent)
	}
	return n, err
}

// Flush transmits the queued frames. At low frame rates it does so immediately, on the caller's goroutine.
// Otherwise Run transmits them with the next batch; see Config.CoalesceDelay.
func (h *Hub) Flush() {
	switch {
	case !h.queued.Load():
	case h.untilBatchTick() > 0:
		signal(h.wake)
	default:
		h.flushNow()
	}
}

// FlushCoalesced is Flush for a caller that reads its input once per CoalescePeriod. Frames queued in the first
// half of a period have already waited in that input, so they are transmitted immediately.
func (h *Hub) FlushCoalesced() {
	every := h.CoalescePeriod()
	switch {
	case !h.queued.Load():
	case every == 0 || transport.UntilTogether(time.Now(), every) < every/2:
		h.Flush()
	default:
		h.flushNow()
	}
}

// flushNow transmits on the caller's goroutine.
func (h *Hub) flushNow() {
	h.flush()
	h.wakeBefore(h.now() + 2*tickEvery(&h.cfg)) // so that a tick can detect a loss
}

// Queue is like Send, for frames that can wait to be batched. The caller must call Flush when it has nothing
// more to send for the moment. That avoids waking another goroutine for each frame.
func (h *Hub) Queue(s Session, payload []byte) (uint64, error) {
	p := (*h.peers.Load())[s.Peer]
	if p == nil {
		return 0, fmt.Errorf("send to %s: %w", s.Peer, ErrPeer)
	}
	if len(payload) > h.cfg.MaxPayload {
		return 0, fmt.Errorf("send to %s: %w: %d bytes, at most %d", s.Peer, ErrTooLarge, len(payload), h.cfg.MaxPayload)
	}
	p.out.Lock()
	n, err := p.out.send(h.now(), s, payload)
	p.out.Unlock()
	if err != nil {
		h.tickSoon() // the session may have ended, which the Handler must learn
		return 0, fmt.Errorf("send to %s: %w", s.Peer, err)
	}
	h.frames.Add(1)
	if !p.dirty.Swap(true) {
		h.queued.Store(true)
	}
	return n, nil
}

// Ack records that all frames of an incoming session up to n have been applied. It has no effect if frame n has
// not been delivered, or if a newer session has replaced s.
func (h *Hub) Ack(s Session, n uint64) {
	p := (*h.peers.Load())[s.Peer]
	if p == nil {
		return
	}
	p.acks.Lock()
	defer p.acks.Unlock()
	if p.acks.session != s || n > p.acks.delivered || n <= p.acks.applied {
		return
	}
	p.acks.applied = n
	p.trimBacklog()
	if !p.acks.dirty {
		p.acks.dirty, p.acks.since = true, h.now()
	}
	h.wakeBefore(p.ackAtLocked(&h.cfg))
}

// End ends an incoming session, for example after an invalid frame. It takes effect at the sender's next
// message, within Config.Idle. The sender then opens a new session.
func (h *Hub) End(s Session) {
	if p := (*h.peers.Load())[s.Peer]; p != nil {
		p.ended.Store(&s)
	}
}

// Current reports whether an incoming session is active and not silent. If so, every frame that the sender has
// acknowledged up to now has been delivered here. To validate a read, call Current after the read.
func (h *Hub) Current(s Session) bool {
	p := (*h.peers.Load())[s.Peer]
	if p == nil {
		return false
	}
	l := p.live.Load()
	if l == nil || l.session != s {
		return false
	}
	until := clock(l.until.Load())
	echo := until - h.cfg.Timeout
	return h.now() <= until && echo >= clock(h.receivesSince.Load())
}

// Suspend starts or stops dropping all session messages in both directions. RPCs continue. Both ends see a
// network partition: sessions become silent and lapse, and resume afterwards. The incoming ones do so even after a
// suspension that is shorter than Config.Timeout, because this hub knows that it has dropped their frames.
func (h *Hub) Suspend(on bool) {
	if on {
		h.receivesSince.Store(farFuture)
	} else {
		h.receivesSince.CompareAndSwap(farFuture, int64(h.now()))
	}
}

// drops reports whether messages of kind k are currently dropped because of Suspend.
func (h *Hub) drops(k kind) bool {
	return h.receivesSince.Load() == farFuture && k != kindRequest && k != kindResponse && k != kindCancel
}
