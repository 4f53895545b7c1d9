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
	"github.com/kvcluster/kvcluster/transport/internal/batching"
)

// Hub has the links of one node to all its peers. All methods may be called from
// any goroutine, and none but Call, Listen and Run waits for anything.
//
// Locks, in the order in which they are taken:
//
//	turn        one thing happens at a time: a message, a tick. Handler runs under it
//	peer.out    the outgoing machine of one peer; Handler does not run under it
//	peer.acks   what the user has acknowledged
//	mu, calls   peers, running calls
type Hub struct {
	cfg     Config
	net     transport.MeshNetwork
	handler Handler
	log     *slog.Logger
	tag     uint32
	start   time.Time
	frames  atomic.Uint64 // queued so far
	load    batching.Load
	wake    chan struct{} // something is to be done: it can wait for the others, see GatherDelay
	hurry   chan struct{} // it can wait for FlushDelay
	ready   chan struct{} // closed when Run begins
	running atomic.Bool
	news    atomic.Bool                      // a tick has something to do
	queued  atomic.Bool                      // frames wait for the next flush
	urgent  atomic.Bool                      // Run has been told that some of them were sent
	flushed atomic.Int64                     // clock: when frames or acknowledgements were sent last
	sent    atomic.Bool                      // something was, since the last look of Run
	due     atomic.Int64                     // clock: when Run looks again by itself; awake while it works
	peers   atomic.Pointer[map[string]*peer] // replaced under mu
	calls   *calls

	suspended atomic.Bool // see Suspend

	attempts atomic.Uint64 // openings of sessions
	memory   blocks

	turn struct {
		sync.Mutex
		granted uint64 // sessions
		events  []outEvent
		ack     []byte
		odd     map[string]bool // what has been logged once, by peer and reason
		leaving []*peer         // no peers any more, but their last sessions may not have lapsed
	}

	mu struct {
		sync.Mutex
		mesh    transport.Mesh // nil before Listen and after Run
		removed []*peer        // their machines must be stopped
		started bool
		ended   bool
	}

	count struct {
		strangers, refused, malformed atomic.Uint64
		relayed                       atomic.Uint64 // bytes
	}
}

// peer is a node that SetPeers named.
type peer struct {
	name     string
	endpoint string
	tx       transmit
	route    route
	dirty    atomic.Bool // out has something to flush

	in    *incoming               // under turn
	ended atomic.Pointer[Session] // the latest incoming one that the user has ended

	// live is the current incoming session, for those who do not have the turn.
	live atomic.Pointer[liveSession]

	out struct {
		sync.Mutex
		*outgoing
	}
	acks struct {
		sync.Mutex
		session   Session
		delivered uint64
		applied   uint64
		owed      []debt // frames beyond applied, oldest first
		dirty     bool
		since     clock // of dirty
		fresh     int64 // bytes delivered since the last acknowledgement
		at        clock // when that was
	}

	owedSince atomic.Int64 // clock of acks.owed[0]; 0 = none
	serving   atomic.Int64 // calls

	// Bytes that went out: messages of sessions in both directions, and of calls.
	sessionBytes, callBytes atomic.Uint64
}

type liveSession struct {
	session Session
	until   atomic.Int64 // clock; 0 = not current
}

// New returns a hub that holds nothing yet.
func New(cfg Config, net transport.MeshNetwork, handler Handler) (*Hub, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	h := &Hub{
		cfg: cfg, net: net, handler: handler,
		log:   cfg.Logger.With("link", cfg.Name),
		tag:   clusterTag(cfg.Cluster),
		wake:  make(chan struct{}, 1),
		hurry: make(chan struct{}, 1),
		ready: make(chan struct{}),
		start: begin(time.Now(), cfg.Idle),
	}
	h.turn.odd = map[string]bool{}
	h.peers.Store(&map[string]*peer{})
	h.calls = newCalls(h)
	return h, nil
}

// begin is when the clock of a hub begins that is made now. It never is 0, and its multiples of
// Idle come at the same time on all nodes: what they have to say when nothing is under way
// arrives together, and wakes each of them once and not once for each peer.
func begin(now time.Time, idle time.Duration) time.Time {
	return now.Add(transport.UntilTogether(now, idle) - idle - 1)
}

func (h *Hub) now() clock { return time.Since(h.start) }

// Listen binds and returns the address in use. What comes in waits for Run, so a hub
// that is never run must not listen.
func (h *Hub) Listen() (endpoint string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.ended {
		return "", fmt.Errorf("link %s: listen: %w", h.cfg.Name, ErrClosed)
	}
	if h.mu.mesh != nil {
		return h.mu.mesh.Endpoint(), nil
	}
	mesh, err := h.net.NewMesh(transport.MeshConfig{
		Name: h.cfg.Name, Bind: h.cfg.Bind, Handler: h.receive, Logger: h.cfg.Logger,
		// One payload alone is the largest message.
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
	h.mu.mesh = mesh
	return mesh.Endpoint(), nil
}

// Run works until ctx is done; it listens if Listen was not called. When it returns
// the handler is no longer called, calls have ended and the address is free. A hub
// can be run once.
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
	h.due.Store(awake)
	for next := clock(0); ctx.Err() == nil; {
		now := h.now()
		soon := (now/every + 1) * every
		if h.news.Swap(false) || now >= next {
			next = max(soon, h.tick())
		}
		due := h.flush()
		if h.sent.Swap(false) { // it may be lost
			next = min(next, soon)
		}
		if every := h.GatherPeriod(); every > 0 && due != awake { // the node is awake then anyway
			due += every - due%every
		}
		due = min(next, due)
		timer.Reset(max(due-h.now(), 0))
		h.due.Store(int64(due))
		select {
		case <-ctx.Done():
		case <-timer.C:
		case <-h.wake:
			h.rest(ctx, timer, cmp.Or(h.untilTogether(), h.early(h.cfg.FlushDelay)), h.hurry)
		case <-h.hurry:
			h.rest(ctx, timer, h.early(h.cfg.FlushDelay), nil)
		}
		h.due.Store(awake)
	}
	h.running.Store(false)
	h.leave()
	h.mu.Lock()
	h.mu.ended = true
	mesh := h.mu.mesh
	h.mu.mesh = nil
	h.mu.Unlock()
	h.calls.end()
	return mesh.Close()
}

// leave tells all who send to this hub that it does not answer from what they sent any more.
// From when it returns no session is current.
func (h *Hub) leave() {
	h.turn.Lock()
	defer h.turn.Unlock()
	for _, p := range *h.peers.Load() {
		p.in.leave(p.tx)
		p.publish()
	}
}

// awake is later than any time at which Run could look again, so whoever needs it says so.
const awake = 1 << 62

// rest waits for the next transmission, and for less when somebody hurries.
func (h *Hub) rest(ctx context.Context, timer *time.Timer, left time.Duration, hurry <-chan struct{}) {
	if left <= 0 {
		return
	}
	timer.Reset(left)
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-hurry:
		h.rest(ctx, timer, h.early(h.cfg.FlushDelay), nil)
	}
}

// untilTogether is how long it is until all hubs transmit what was queued. A hub with few
// frames does not wait for that.
func (h *Hub) untilTogether() time.Duration {
	every := h.GatherPeriod()
	if every == 0 {
		return 0
	}
	return transport.UntilTogether(time.Now(), every)
}

// GatherPeriod returns how often queued frames are transmitted at the current rate; 0 = at once.
func (h *Hub) GatherPeriod() time.Duration {
	return h.load.Delay(time.Now(), h.frames.Load(), h.cfg.GatherDelay)
}

// early is how long it is until the last transmission is so long ago.
func (h *Hub) early(least time.Duration) time.Duration {
	return clock(h.flushed.Load()) + least - h.now()
}

// wakeBefore has Run look again at a time at the latest.
func (h *Hub) wakeBefore(at clock) {
	if clock(h.due.Load()) > at {
		signal(h.wake)
	}
}

// tickSoon has Run look after the links now.
func (h *Hub) tickSoon() {
	h.news.Store(true)
	signal(h.hurry)
}

func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// transmitTo sends to a peer on its current route, and counts what went.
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

// Send gives a frame to an outgoing session and returns its number. payload is copied.
// ErrDown: the session is over. ErrFull: it is over now.
func (h *Hub) Send(s Session, payload []byte) (uint64, error) {
	n, err := h.Queue(s, payload)
	if err == nil && !h.urgent.Swap(true) {
		signal(h.hurry)
	}
	return n, err
}

// Flush transmits what was queued, at low rates at once and on the goroutine of the caller. Else
// it leaves that to Run, see Config.GatherDelay.
func (h *Hub) Flush() {
	switch {
	case !h.queued.Load():
	case h.untilTogether() > 0:
		signal(h.wake)
	default:
		h.flushNow()
	}
}

// FlushGathered is Flush for a caller that reads its input once per GatherPeriod. What it queues
// in the first half of a period has waited already, so it does not wait for the next one.
func (h *Hub) FlushGathered() {
	every := h.GatherPeriod()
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
	h.wakeBefore(h.now() + 2*tickEvery(&h.cfg)) // to see whether it arrives
}

// Queue is Send for what can wait for others of its kind. Who calls it calls Flush when he has
// nothing more to send for the moment: that saves waking another goroutine.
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
		h.tickSoon() // there may be news for the handler
		return 0, fmt.Errorf("send to %s: %w", s.Peer, err)
	}
	h.frames.Add(1)
	if !p.dirty.Swap(true) {
		h.queued.Store(true)
	}
	return n, nil
}

// Ack says that every frame of an incoming session up to n has been applied. What
// was not delivered, or belongs to a session that is over, is not acknowledged.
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
	p.settleDebts()
	if !p.acks.dirty {
		p.acks.dirty, p.acks.since = true, h.now()
	}
	h.wakeBefore(p.ackAtLocked(&h.cfg))
}

// End ends an incoming session of which something cannot be used. Its sender hears of that
// with its next message, at the latest after Config.Idle, and opens another one.
func (h *Hub) End(s Session) {
	if p := (*h.peers.Load())[s.Peer]; p != nil {
		p.ended.Store(&s)
	}
}

// Current reports that an incoming session is neither over nor silent at this
// moment: whatever its sender acknowledged without us, it did later. For the answer
// to a read it must be asked after the reading.
func (h *Hub) Current(s Session) bool {
	p := (*h.peers.Load())[s.Peer]
	if p == nil {
		return false
	}
	l := p.live.Load()
	return l != nil && l.session == s && h.now() <= clock(l.until.Load())
}
