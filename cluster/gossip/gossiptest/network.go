package gossiptest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// Network connects transports. It is safe for concurrent use.
type Network struct {
	mu struct {
		sync.Mutex
		rng     *rand.Rand                          // selects the lost packets
		nodes   map[string]*Transport               // by address
		blocked map[pair]bool                       // directions blocked by Cut
		paused  map[string]bool                     // addresses under Pause
		refuses map[string]bool                     // addresses under Refuse
		loss    float64                             // probability that a packet is dropped
		delay   func(from, to string) time.Duration // packet delay; nil = none
		streams map[*stream]struct{}                // open streams, so that faults can break them
		stats   Stats
	}
}

type pair struct{ from, to string }

// Stats counts the traffic of a Network.
type Stats struct{ Packets, Lost, Streams, Refused int }

// New returns a network without faults. The seed determines which packets SetLoss drops, but goroutine
// scheduling does too, so runs are not exactly reproducible.
func New(seed uint64) *Network {
	n := &Network{}
	n.mu.rng = rand.New(rand.NewPCG(seed, 0))
	n.mu.nodes = map[string]*Transport{}
	n.mu.blocked = map[pair]bool{}
	n.mu.paused, n.mu.refuses = map[string]bool{}, map[string]bool{}
	n.mu.streams = map[*stream]struct{}{}
	return n
}

// Transport returns a transport at an address, IP:port. It fails with EADDRINUSE if the address is taken.
func (n *Network) Transport(address string) (*Transport, error) {
	ap, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, fmt.Errorf("memory network: address %q: %w", address, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.nodes[address] != nil {
		return nil, fmt.Errorf("memory network: %s: %w", address, syscall.EADDRINUSE)
	}
	t := newTransport(n, ap)
	n.mu.nodes[address] = t
	return t, nil
}

// Stats returns the counts so far.
func (n *Network) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.stats
}

// SetLoss drops each packet with probability p.
func (n *Network) SetLoss(p float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.loss = p
}

// SetDelay sets the function that returns each packet's delay; nil disables delays. The function is called with
// the network's lock held.
func (n *Network) SetDelay(delay func(from, to string) time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.delay = delay
}

// Cut drops packets in one direction and breaks the streams between the two addresses; see CutBoth.
func (n *Network) Cut(from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.blocked[pair{from, to}] = true
	n.breakLocked(func(s *stream) bool { return s.joins(from, to) })
}

// CutBoth creates a network partition: it blocks both directions between every left and every right address.
func (n *Network) CutBoth(left, right []string) {
	for _, l := range left {
		for _, r := range right {
			n.Cut(l, r)
			n.Cut(r, l)
		}
	}
}

// Heal undoes every Cut.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.blocked)
}

// Pause drops all traffic to and from an address and breaks its streams, so that its machine appears frozen
// until Resume. Packets that are sent meanwhile are lost.
func (n *Network) Pause(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.paused[address] = true
	n.breakLocked(func(s *stream) bool { return s.from == address || s.to == address })
}

// Resume ends Pause.
func (n *Network) Resume(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.paused, address)
}

// Refuse simulates a firewall that rejects TCP: it breaks the streams to an address and refuses new ones until
// Accept. Packets are not affected.
func (n *Network) Refuse(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.refuses[address] = true
	n.breakLocked(func(s *stream) bool { return s.to == address })
}

// Accept ends Refuse.
func (n *Network) Accept(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.mu.refuses, address)
}

// Kill simulates a process exit: it releases the address, breaks its streams and refuses new ones. The caller
// must also stop the node that uses the transport.
func (n *Network) Kill(address string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.leaveLocked(n.mu.nodes[address])
}

func (n *Network) leaveLocked(t *Transport) {
	if t == nil || n.mu.nodes[t.address] != t {
		return
	}
	delete(n.mu.nodes, t.address)
	n.breakLocked(func(s *stream) bool { return s.from == t.address || s.to == t.address })
}

func (n *Network) breakLocked(hit func(*stream) bool) {
	for s := range n.mu.streams {
		if hit(s) {
			delete(n.mu.streams, s)
			s.left.Conn.Close()
			s.right.Conn.Close()
		}
	}
}

func (n *Network) reachableLocked(from, to string) bool {
	return !n.mu.blocked[pair{from, to}] && !n.mu.paused[from] && !n.mu.paused[to]
}

// send delivers a packet, possibly after a delay, or drops it.
func (n *Network) send(from *Transport, to string, b []byte) {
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

func (n *Network) deliverLocked(from, to string, packet []byte) {
	t := n.mu.nodes[to]
	if t == nil || !n.reachableLocked(from, to) || !t.enqueue(from, packet) {
		n.mu.stats.Lost++
	}
}

// dial opens a stream. If the destination is unreachable, it blocks until the timeout.
func (n *Network) dial(from *Transport, to string, timeout time.Duration) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: addr(to), Err: err}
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
