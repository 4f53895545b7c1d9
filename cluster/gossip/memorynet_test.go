package gossip

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// memoryNetwork is an in-memory network for memberlist, with packet loss and delay, streams, network
// partitions and node failures. It blocks only on channels and timers, so it runs in a testing/synctest bubble.
// memberlist's own mock network does not, because its channels are unbuffered and nodes cannot leave it.
//
// Networks share no global state. Addresses are IP:port strings, as memberlist requires, and need not exist.
// A transport holds its address until Shutdown or Kill. A restarted node can then take the address again.
// One mutex per network guards all mutable state.
//
//   - Delayed packets may be reordered. A packet is dropped silently if its address has no transport, the
//     direction is blocked (Cut), SetLoss selects it, or the receiver has 256 packets queued.
//   - A dial to an unused address is refused immediately. A dial across a network partition or to a paused node
//     times out. A network partition breaks existing streams.
//   - A paused node keeps running, but neither sends nor receives anything.
//
// Unlike sockets, streams are unbuffered: a write blocks until the other end reads (net.Pipe).
type memoryNetwork struct {
	mu struct {
		sync.Mutex
		rng     *rand.Rand                          // selects the lost packets
		nodes   map[string]*memoryTransport         // by address
		blocked map[direction]bool                  // directions blocked by Cut
		paused  map[string]bool                     // addresses under Pause
		refuses map[string]bool                     // addresses under Refuse
		loss    float64                             // probability that a packet is dropped
		delay   func(from, to string) time.Duration // packet delay; nil = none
		streams map[*memoryStream]struct{}          // open streams, so that faults can break them
		stats   memoryStats
	}
}

type direction struct{ from, to string }

// memoryStats counts the traffic of a memoryNetwork.
type memoryStats struct{ Packets, Lost, Streams, Refused int }

// newMemoryNetwork returns a network without faults. The seed determines which packets SetLoss drops, but goroutine
// scheduling does too, so runs are not exactly reproducible.
func newMemoryNetwork(seed uint64) *memoryNetwork {
	n := &memoryNetwork{}
	n.mu.rng = rand.New(rand.NewPCG(seed, 0))
	n.mu.nodes = map[string]*memoryTransport{}
	n.mu.blocked = map[direction]bool{}
	n.mu.paused, n.mu.refuses = map[string]bool{}, map[string]bool{}
	n.mu.streams = map[*memoryStream]struct{}{}
	return n
}

// Transport returns a transport at an address, IP:port. It fails with EADDRINUSE if the address is taken.
func (n *memoryNetwork) Transport(address string) (*memoryTransport, error) {
	ap, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, fmt.Errorf("memory network: address %q: %w", address, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.nodes[address] != nil {
		return nil, fmt.Errorf("memory network: %s: %w", address, syscall.EADDRINUSE)
	}
	t := newMemoryTransport(n, ap)
	n.mu.nodes[address] = t
	return t, nil
}

// Stats returns the counts so far.
func (n *memoryNetwork) Stats() memoryStats {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.stats
}

// SetLoss drops each packet with probability p.
func (n *memoryNetwork) SetLoss(p float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.loss = p
}

// SetDelay sets the function that returns each packet's delay; nil disables delays. The function is called with
// the network's lock held.
func (n *memoryNetwork) SetDelay(delay func(from, to string) time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.delay = delay
}

// Cut drops packets in one direction and breaks the streams between the two addresses; see CutBoth.
func (n *memoryNetwork) Cut(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.blocked[direction{from, to}] = true
	n.breakLocked(func(s *memoryStream) bool { return s.joins(from, to) })
}

// CutBoth creates a network partition: it blocks both directions between every left and every right address.
func (n *memoryNetwork) CutBoth(left, right []string) {
	for _, l := range left {
		for _, r := range right {
			n.Cut(l, r)
			n.Cut(r, l)
		}
	}
}

// Heal undoes every Cut.
func (n *memoryNetwork) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.blocked)
}

// Pause drops all traffic to and from an address and breaks its streams, so that its machine appears frozen
// until Resume. Packets that are sent meanwhile are lost.
func (n *memoryNetwork) Pause(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.paused[address] = true
	n.breakLocked(func(s *memoryStream) bool { return s.from == address || s.to == address })
}

// Resume ends Pause.
func (n *memoryNetwork) Resume(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.paused, address)
}

// Refuse simulates a firewall that rejects TCP: it breaks the streams to an address and refuses new ones until
// Accept. Packets are not affected.
func (n *memoryNetwork) Refuse(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.refuses[address] = true
	n.breakLocked(func(s *memoryStream) bool { return s.to == address })
}

// Accept ends Refuse.
func (n *memoryNetwork) Accept(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.refuses, address)
}

// Kill simulates a process exit: it releases the address, breaks its streams and refuses new ones. The caller
// must also stop the node that uses the transport.
func (n *memoryNetwork) Kill(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.leaveLocked(n.mu.nodes[address])
}

func (n *memoryNetwork) leaveLocked(t *memoryTransport) {
	if t == nil || n.mu.nodes[t.address] != t {
		return
	}
	delete(n.mu.nodes, t.address)
	n.breakLocked(func(s *memoryStream) bool { return s.from == t.address || s.to == t.address })
}

func (n *memoryNetwork) breakLocked(hit func(*memoryStream) bool) {
	for s := range n.mu.streams {
		if hit(s) {
			delete(n.mu.streams, s)
			s.left.Conn.Close()
			s.right.Conn.Close()
		}
	}
}

func (n *memoryNetwork) reachableLocked(from, to string) bool {
	return !n.mu.blocked[direction{from, to}] && !n.mu.paused[from] && !n.mu.paused[to]
}

// send delivers a packet, possibly after a delay, or drops it.
func (n *memoryNetwork) send(from *memoryTransport, to string, b []byte) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.stats.Packets++
	if n.mu.nodes[from.address] != from || !n.reachableLocked(from.address, to) ||
		n.mu.loss > 0 && n.mu.rng.Float64() < n.mu.loss {
		n.mu.stats.Lost++
		return
	}
	packet := append([]byte(nil), b...)
	var delay time.Duration
	if n.mu.delay != nil {
		delay = n.mu.delay(from.address, to)
	}
	if delay <= 0 {
		n.deliverLocked(from.address, to, packet)
		return
	}
	time.AfterFunc(delay, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.deliverLocked(from.address, to, packet)
	})
}

func (n *memoryNetwork) deliverLocked(from, to string, packet []byte) {
	t := n.mu.nodes[to]
	if t == nil || !n.reachableLocked(from, to) || !t.enqueue(from, packet) {
		n.mu.stats.Lost++
	}
}

// dial opens a stream. If the destination is unreachable, it blocks until the timeout.
func (n *memoryNetwork) dial(from *memoryTransport, to string, timeout time.Duration) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: memoryAddr(to), Err: err}
	}
	n.mu.Lock()
	open := n.reachableLocked(from.address, to) && n.reachableLocked(to, from.address)
	switch t := n.mu.nodes[to]; {
	case n.mu.nodes[from.address] != from:
		n.mu.Unlock()
		return fail(net.ErrClosed)
	case open && t != nil && !n.mu.refuses[to]:
		defer n.mu.Unlock()
		n.mu.stats.Streams++
		s := n.newStreamLocked(from.address, to)
		select {
		case t.streams <- s.right:
			return s.left, nil
		default: // its backlog is full
			delete(n.mu.streams, s)
			return fail(syscall.ECONNREFUSED)
		}
	case open:
		n.mu.stats.Refused++
		n.mu.Unlock()
		return fail(syscall.ECONNREFUSED)
	}
	n.mu.Unlock()
	t := time.NewTimer(timeout)
	defer t.Stop()
	select {
	case <-t.C:
		return fail(os.ErrDeadlineExceeded)
	case <-from.done:
		return fail(net.ErrClosed)
	}
}

const (
	packetBacklog = 256
	streamBacklog = 64
)

// memoryTransport is one node's end of a memoryNetwork. It implements memberlist.NodeAwareTransport and is safe for
// concurrent use: its fields are immutable or synchronize themselves.
type memoryTransport struct {
	net     *memoryNetwork
	address string // at as a string; the key in the network's maps
	at      netip.AddrPort
	packets chan *memberlist.Packet // received packets
	streams chan net.Conn           // incoming streams that have not been accepted
	done    chan struct{}           // closed by Shutdown
	once    sync.Once               // makes Shutdown idempotent
}

var _ memberlist.NodeAwareTransport = (*memoryTransport)(nil)

func newMemoryTransport(n *memoryNetwork, at netip.AddrPort) *memoryTransport {
	return &memoryTransport{net: n, address: at.String(), at: at, done: make(chan struct{}),
		packets: make(chan *memberlist.Packet, packetBacklog), streams: make(chan net.Conn, streamBacklog)}
}

// FinalAdvertiseAddr implements memberlist.Transport. It returns the transport's address and ignores the
// configured one.
func (t *memoryTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.at.Addr().AsSlice(), int(t.at.Port()), nil
}

// WriteTo implements memberlist.Transport.
func (t *memoryTransport) WriteTo(b []byte, address string) (time.Time, error) {
	t.net.send(t, address, b)
	return time.Now(), nil
}

// WriteToAddress implements memberlist.NodeAwareTransport.
func (t *memoryTransport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}

// PacketCh implements memberlist.Transport.
func (t *memoryTransport) PacketCh() <-chan *memberlist.Packet { return t.packets }

// DialTimeout implements memberlist.Transport.
func (t *memoryTransport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return t.net.dial(t, address, timeout)
}

// DialAddressTimeout implements memberlist.NodeAwareTransport.
func (t *memoryTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, timeout)
}

// StreamCh implements memberlist.Transport.
func (t *memoryTransport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport. It releases the address.
func (t *memoryTransport) Shutdown() error {
	t.once.Do(func() {
		close(t.done)
		t.net.mu.Lock()
		defer t.net.mu.Unlock()
		t.net.leaveLocked(t)
	})
	return nil
}

// enqueue queues a received packet without blocking. It returns false if the queue is full.
func (t *memoryTransport) enqueue(from string, b []byte) bool {
	select {
	case t.packets <- &memberlist.Packet{Buf: b, From: memoryAddr(from), Timestamp: time.Now()}:
		return true
	default:
		return false
	}
}

type memoryAddr string

func (memoryAddr) Network() string  { return "memory" }
func (a memoryAddr) String() string { return string(a) }

// memoryStream is a connection; its ends close together.
type memoryStream struct {
	from, to    string
	left, right *streamEnd
}

func (s *memoryStream) joins(a, b string) bool {
	return s.from == a && s.to == b || s.from == b && s.to == a
}

// streamEnd is one end of a stream. Its fields are immutable.
type streamEnd struct {
	net.Conn
	stream *memoryStream
	net    *memoryNetwork
	local  memoryAddr
	remote memoryAddr
}

func (n *memoryNetwork) newStreamLocked(from, to string) *memoryStream {
	a, b := net.Pipe()
	s := &memoryStream{from: from, to: to}
	s.left = &streamEnd{a, s, n, memoryAddr(from), memoryAddr(to)}
	s.right = &streamEnd{b, s, n, memoryAddr(to), memoryAddr(from)}
	n.mu.streams[s] = struct{}{}
	return s
}

// Close closes the connection for both ends.
func (e *streamEnd) Close() error {
	e.net.mu.Lock()
	delete(e.net.mu.streams, e.stream)
	e.net.mu.Unlock()
	return e.Conn.Close()
}

func (e *streamEnd) LocalAddr() net.Addr  { return e.local }
func (e *streamEnd) RemoteAddr() net.Addr { return e.remote }
