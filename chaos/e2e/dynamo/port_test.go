package dynamo

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// mockPort is the listener of a process that can be frozen, killed, or put behind a firewall.
type mockPort struct {
	*net.TCPListener
	t        *testing.T
	accepted atomic.Int32
	frozen   atomic.Bool // only the kernel accepts connections
	denied   atomic.Bool // a sidecar accepts connections, and closes them
	remote   atomic.Bool // callers seem to be on another machine

	mu     sync.Mutex // guards the fields below
	conns  []net.Conn
	closed bool
}

// newPort binds its port by number, because the kernel frees a port of its own choice when the socket stops listening.
func newPort(t *testing.T, address string) *mockPort {
	var l net.Listener
	await(t, "the port is free", func() error {
		trial, err := net.Listen("tcp", address)
		must(t, err)
		trial.Close()
		l, err = net.Listen("tcp", trial.Addr().String())
		return err
	})
	return &mockPort{TCPListener: l.(*net.TCPListener), t: t}
}

func (p *mockPort) Accept() (net.Conn, error) {
	conn, err := p.TCPListener.Accept()
	if err != nil {
		return nil, err
	}
	for p.frozen.Load() && p.t.Context().Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	p.accepted.Add(1)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = append(p.conns, conn)
	if p.closed || p.denied.Load() {
		conn.Close()
	}
	if p.remote.Load() {
		return remoteConn{conn}, nil
	}
	return conn, nil
}

type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1} }

// Close also closes the connections, as the end of a process does.
func (p *mockPort) Close() error {
	err := p.TCPListener.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, conn := range p.conns {
		conn.Close()
	}
	return err
}

// reject refuses new connections until admit is called. It begins just after a ping, because unlike a firewall it
// would reset a connection that awaits Accept.
func (p *mockPort) reject() {
	before := p.accepted.Load()
	for end := time.Now().Add(time.Second); p.accepted.Load() == before && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	p.control(func(fd int) error { return syscall.Shutdown(fd, syscall.SHUT_RD) })
}

func (p *mockPort) admit() {
	p.control(func(fd int) error { return syscall.Listen(fd, syscall.SOMAXCONN) })
}

func (p *mockPort) control(call func(fd int) error) {
	raw, err := p.SyscallConn()
	must(p.t, err)
	must(p.t, raw.Control(func(fd uintptr) { err = call(int(fd)) }))
	must(p.t, err)
}
