package gossip

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	// maxPending bounds the incoming streams that route is handling, apart from lifelines.
	maxPending = 128
	// maxLines bounds the incoming lifelines. Each peer opens one.
	maxLines = 1024
)

// mux wraps memberlist's transport. It handles incoming greetings and lifelines itself, and passes all other
// streams and all packets to memberlist. Fields outside mu are immutable or synchronize themselves.
type mux struct {
	memberlist.NodeAwareTransport
	greet   func(net.Conn) // serves a greeting from its first byte; does not close the stream
	timeout time.Duration  // deadline for a new stream's first byte
	streams chan net.Conn  // streams for memberlist
	stop    chan struct{}  // closed by Shutdown
	once    sync.Once      // closes stop
	wg      sync.WaitGroup // the accept and route goroutines

	mu struct {
		sync.Mutex
		pending, lines map[net.Conn]struct{} // streams being routed, and lifelines; Shutdown closes both
	}
}

func newMux(inner memberlist.NodeAwareTransport, timeout time.Duration, greet func(net.Conn)) *mux {
	m := &mux{NodeAwareTransport: inner, greet: greet, timeout: timeout,
		streams: make(chan net.Conn), stop: make(chan struct{})}
	m.mu.pending, m.mu.lines = map[net.Conn]struct{}{}, map[net.Conn]struct{}{}
	m.wg.Go(m.accept)
	return m
}

// StreamCh implements memberlist.Transport.
func (m *mux) StreamCh() <-chan net.Conn { return m.streams }

func (m *mux) accept() {
	for {
		select {
		case c := <-m.NodeAwareTransport.StreamCh():
			if !m.addPending(c) {
				_ = c.Close()
				continue
			}
			m.wg.Go(func() { m.route(c) })
		case <-m.stop:
			return
		}
	}
}

func (m *mux) addPending(c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.mu.pending) >= maxPending {
		return false
	}
	m.mu.pending[c] = struct{}{}
	return true
}

func (m *mux) forget(c net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.pending, c)
	delete(m.mu.lines, c)
}

// promoteToLifeline moves a stream from pending to lines. It fails after Shutdown or at maxLines.
func (m *mux) promoteToLifeline(c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, open := m.mu.pending[c]; !open || len(m.mu.lines) >= maxLines {
		return false
	}
	delete(m.mu.pending, c)
	m.mu.lines[c] = struct{}{}
	return true
}

// route dispatches a stream by its first byte: a lifeline, a greeting, or a stream for memberlist.
func (m *mux) route(c net.Conn) {
	defer m.forget(c)
	var first [1]byte
	_ = c.SetDeadline(time.Now().Add(m.timeout))
	if n, err := c.Read(first[:]); n == 0 || err != nil {
		_ = c.Close()
		return
	}
	if first[0] == lifelineByte {
		if m.promoteToLifeline(c) {
			_ = c.SetDeadline(time.Time{})
			_, _ = c.Read(first[:])
		}
		_ = c.Close()
		return
	}
	whole := &peeked{Conn: c, first: first[:]}
	if first[0] == greetingMagic[0] {
		m.greet(whole)
		_ = c.Close()
		return
	}
	select {
	case m.streams <- whole:
	case <-m.stop:
		_ = c.Close()
	}
}

// Shutdown implements memberlist.Transport. It keeps accepting streams until the inner transport has stopped,
// because that transport blocks while it delivers one.
func (m *mux) Shutdown() error {
	err := m.NodeAwareTransport.Shutdown()
	m.once.Do(func() { close(m.stop) })
	m.mu.Lock()
	for _, all := range []map[net.Conn]struct{}{m.mu.pending, m.mu.lines} {
		for c := range all {
			_ = c.Close()
		}
		clear(all)
	}
	m.mu.Unlock()
	m.wg.Wait()
	return err
}

// peeked is a stream with its first byte put back. Reads come from one goroutine.
type peeked struct {
	net.Conn
	first []byte
}

func (p *peeked) Read(b []byte) (int, error) {
	if len(p.first) > 0 && len(b) > 0 {
		n := copy(b, p.first)
		p.first = p.first[n:]
		return n, nil
	}
	return p.Conn.Read(b)
}
