package zmtp

import (
	"bufio"
	"errors"
	"net"
	"time"

	"github.com/kvcluster/kvcluster/transport/internal/framing"
	"github.com/kvcluster/kvcluster/transport/rawconn"
)

const (
	// handshakeTimeout bounds the handshake, in which the peer identifies itself.
	handshakeTimeout = 5 * time.Second
	// readBuffer is the size of a connection's read buffer. It holds a message as transport/link packs
	// them, or a query of 130,000 hashes. Longer messages are allocated separately.
	readBuffer = 1 << 20
)

// receive serves one accepted connection until it ends, and logs protocol violations.
func (m *mesh) receive(c *net.TCPConn) {
	defer func() {
		c.Close()
		m.mu.Lock()
		delete(m.mu.incoming, c)
		m.mu.Unlock()
	}()
	if name, err := m.read(c); errors.Is(err, errProtocol) {
		m.log.Warn("connection of a peer is given up", "peer", name, "address", c.RemoteAddr(), "error", err)
	}
}

// errProtocol marks input that is not from a node, or that exceeds the size limits.
var errProtocol = errors.New("not from a node of this cluster")

// read performs the handshake and delivers messages until an error occurs. It returns the peer's name, if known.
func (m *mesh) read(c *net.TCPConn) (name string, err error) {
	if err := errors.Join(keepAlive(c), c.SetReadDeadline(time.Now().Add(handshakeTimeout))); err != nil {
		return "", err
	}
	conn := rawconn.Wrap(c)
	if m.security != nil {
		if conn, err = m.security.Server(conn); err != nil {
			return "", err
		}
		defer conn.Close()
	}
	if _, err := conn.Write(framing.AppendHandshake(nil, router, m.cfg.Name)); err != nil { // cannot block on a new socket
		return "", err
	}
	r := bufio.NewReaderSize(conn, maxReady) // an unidentified client gets only this small buffer
	if name, err = readHandshake(r, dealer); err != nil {
		return "", err
	}
	if err := c.SetReadDeadline(time.Time{}); err != nil {
		return name, err
	}
	if p := (*m.peers.Load())[name]; p != nil {
		select {
		case p.peerConnected <- struct{}{}:
		default:
		}
	}
	r = bufio.NewReaderSize(r, readBuffer)
	flush := func() { (*m.peers.Load())[name].flush() }
	defer flush()
	for {
		if !frameBuffered(r) { // send the Handler's queued replies before a read that may block
			flush()
		}
		flags, message, err := readFrame(r, m.cfg.MaxMessage)
		if err != nil {
			return name, err
		}
		if flags&framing.Command == 0 {
			m.handle(name, message)
		}
	}
}

// handle calls the Handler, unless the mesh is closed.
func (m *mesh) handle(from string, message []byte) {
	if !m.cfg.Concurrent {
		m.handlerMu.Lock()
		defer m.handlerMu.Unlock()
	}
	if m.ctx.Err() == nil {
		m.cfg.Handler(from, message)
	}
}
