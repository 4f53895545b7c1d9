package zmq

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

// acceptsPerTurn bounds the connections that a listener accepts before other sockets are served.
const acceptsPerTurn = 64

// listener accepts any number of peers on a bound endpoint. All fields belong to the loop goroutine.
type listener struct {
	watched
	receiver
	loop   *loop
	what   string // for errors and logs: "subscribe tcp://..."
	role   role
	conns  map[*conn]netip.AddrPort // accepted connections that are open, with their peers
	onPeer func(netip.AddrPort)     // see transport.SubscribeConfig.OnPeer

	retrying bool      // accept failed, and a timer will try again
	warnAt   time.Time // earliest time of the next warning
}

func (l *loop) listen(what string, e endpoint, r role, recv receiver, onPeer func(netip.AddrPort)) (*listener, error) {
	if err := e.checkUnused(); err != nil {
		return nil, err
	}
	fd, err := e.listen()
	if err != nil {
		return nil, e.failed("bind", err)
	}
	s := &listener{receiver: recv, loop: l, what: what, role: r, conns: map[*conn]netip.AddrPort{}, onPeer: onPeer}
	if onPeer == nil {
		s.onPeer = func(netip.AddrPort) {}
	}
	if err := l.watch(&s.watched, s, fd, unix.EPOLLIN); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	if err := l.add(s); err != nil {
		s.Close()
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	return s, nil
}

// listen returns a listening descriptor. Accepted connections inherit its options.
func (e endpoint) listen() (int, error) {
	address, err := e.localAddress()
	if err != nil {
		return -1, err
	}
	fd, at, err := e.socket(address)
	if err != nil {
		return -1, err
	}
	if e.ipcFile() {
		if info, err := os.Lstat(e.ipc); err == nil && info.Mode()&os.ModeSocket != 0 {
			_ = os.Remove(e.ipc) // left by a dead process; if removal fails, bind reports it
		}
	}
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err == nil {
		err = unix.Bind(fd, at)
	}
	if err == nil {
		err = unix.Listen(fd, unix.SOMAXCONN)
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// signalled implements pollable.
func (s *listener) signalled(uint32) { s.loop.enqueue(&s.watched) }

// drain implements pollable.
func (s *listener) drain(time.Time) (more bool) {
	for range acceptsPerTurn {
		fd, peer, err := s.acceptWithinLimit()
		if err == nil {
			var c *conn
			if c, err = s.loop.newConn(fd, &s.role, s, false); err == nil {
				s.adopt(c, addrPort(peer))
			}
		}
		switch err {
		case nil, unix.EINTR, unix.ECONNABORTED:
		case unix.EAGAIN:
			return false
		default:
			s.warn("cannot accept a publisher; retrying", err)
			s.OnConnectFailure(err)
			if !s.retrying {
				s.retrying = true
				s.loop.AfterFunc(reconnectMin, func() {
					s.retrying = false
					s.loop.enqueue(&s.watched)
				})
			}
			return false
		}
	}
	return true
}

func (s *listener) adopt(c *conn, peer netip.AddrPort) {
	shared := c.subscription
	c.subscription = &subscription{SubscribeHandler: fromPeer{shared.SubscribeHandler, s.onPeer, peer}, topic: shared.topic}
	s.conns[c] = peer
	s.loop.net.sockets.Add(1)
	c.send(s.role.handshake)
}

// fromPeer names the peer of one connection before each of its messages.
type fromPeer struct {
	transport.SubscribeHandler
	onPeer func(netip.AddrPort)
	peer   netip.AddrPort
}

// OnMessage implements transport.SubscribeHandler.
func (p fromPeer) OnMessage(frames [][]byte) {
	p.onPeer(p.peer)
	p.SubscribeHandler.OnMessage(frames)
}

// addrPort returns the zero value for an ipc peer.
func addrPort(peer unix.Sockaddr) netip.AddrPort {
	switch a := peer.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port))
	}
	return netip.AddrPort{}
}

func (s *listener) warn(msg string, err error) {
	if now := time.Now(); !now.Before(s.warnAt) {
		s.warnAt = now.Add(warnEvery)
		s.loop.log.Warn(msg, "socket", s.what, "error", err)
	}
}

// ready implements connHandler.
func (s *listener) ready(c *conn) {
	s.onPeer(s.conns[c])
	s.connected(c)
}

// lost implements connHandler. A peer without a handshake, such as a port check, is not reported.
func (s *listener) lost(c *conn, err error) {
	peer, open := s.conns[c]
	if open {
		s.loop.net.sockets.Add(-1)
	}
	delete(s.conns, c)
	if !c.established {
		return
	}
	if errors.Is(err, errProtocol) || errors.Is(err, transport.ErrWrongPeer) {
		s.warn("closed the connection of a publisher", err)
	}
	s.loop.count.disconnects.Add(1)
	s.onPeer(peer)
	s.OnDisconnect()
}

// CanPing implements transport.Socket. A bound socket has no single connection to ping or pause.
func (*listener) CanPing() bool { return false }

// Ping implements transport.Socket.
func (*listener) Ping() {}

// SetIntake implements transport.Socket.
func (*listener) SetIntake(_, _ bool) {}

// Close implements transport.Socket.
func (s *listener) Close() {
	if s.closed {
		return
	}
	s.loop.unwatch(&s.watched)
	s.loop.remove(s)
	unix.Close(s.fd)
	for c := range s.conns {
		c.close()
	}
	s.loop.net.sockets.Add(-int64(len(s.conns)))
	s.conns = nil
}
