package server

import (
	"bytes"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/router/server/internal/gate"
	"github.com/kvcluster/kvcluster/transport/rawconn"
)

// queueConfig is the configuration of a queuedListener.
type queueConfig struct {
	PerTurn func() int          // the connections that Accept returns between two calls of GiveWay
	GiveWay func()              // returns once the process's other work has had its turn
	HasLeft func(net.Conn) bool // reports whether a connection's client no longer needs it
}

// maxArrivals is as long as the kernel's queue usually is. Accept empties the channel at each call.
const maxArrivals = 4096

// queuedListener orders the new connections of an HTTP server, so that a storm of them ends.
//
// Clients close a connection after a timeout, and open another. After one stall of a full node, all of them do.
// If the server takes these connections as they come, their goroutines fill the scheduler, and each request is as late
// as the one that it repeats. The server therefore gets a few at a time, the newest first. Those clients are served
// in time and keep their connections, so the storm subsides.
//
// Each turn begins with the oldest client that is still there. A probe, which outwaits the storm's clients, is thus served.
type queuedListener struct {
	net.Listener
	cfg      queueConfig
	arrivals chan net.Conn // closed with the listener
	failed   chan error

	// These belong to the caller of Accept.
	inTurn  int
	waiting []net.Conn // the oldest first
}

// queueConnections takes all connections from l as they arrive. One goroutine must call Accept until l is closed, as http.Server does.
func queueConnections(l net.Listener, cfg queueConfig) net.Listener {
	in := &queuedListener{Listener: l, cfg: cfg, arrivals: make(chan net.Conn, maxArrivals), failed: make(chan error)}
	go in.collect()
	return in
}

// collect empties the kernel's queue, which is first in, first out.
func (l *queuedListener) collect() {
	defer close(l.arrivals)
	for {
		switch conn, err := l.Listener.Accept(); {
		case err == nil:
			l.arrivals <- conn
		case errors.Is(err, net.ErrClosed):
			return
		default:
			l.failed <- err // the server decides whether to go on
		}
	}
}

func (l *queuedListener) Accept() (net.Conn, error) {
	perTurn := l.cfg.PerTurn()
	if l.inTurn >= perTurn {
		l.cfg.GiveWay()
		l.inTurn = 0
	}
	for {
		for len(l.waiting) == 0 || len(l.arrivals) > 0 {
			select {
			case conn, open := <-l.arrivals:
				if !open {
					return nil, net.ErrClosed
				}
				l.waiting = append(l.waiting, conn)
			case err := <-l.failed:
				return nil, err
			}
		}
		conn := l.take()
		if len(l.waiting) < perTurn || !l.cfg.HasLeft(conn) { // only a storm is worth the check
			l.inTurn++
			return conn, nil
		}
		conn.Close()
	}
}

func (l *queuedListener) take() (conn net.Conn) {
	if l.inTurn == 0 {
		conn, l.waiting = l.waiting[0], l.waiting[1:]
		return conn
	}
	last := len(l.waiting) - 1
	conn, l.waiting = l.waiting[last], l.waiting[:last]
	return conn
}

// connectionsPerTurn is per core. Their first requests take about as long as one turn of the gate.
const connectionsPerTurn = 16

func withConnectionQueue(l net.Listener) net.Listener {
	return queueConnections(l, queueConfig{
		PerTurn: func() int { return connectionsPerTurn * threads() },
		GiveWay: gate.AwaitPoll,
		HasLeft: clientHasLeft,
	})
}

const (
	// minIdle is how long a connection must be idle to be closed. It gives a new one time to send its request.
	minIdle = 250 * time.Millisecond
	// idlePoll is the delay between searches for an idle connection.
	idlePoll             = 10 * time.Millisecond
	limitWarningInterval = time.Minute
)

// limitedListener keeps clients from using up the process's file descriptors. It has at most limit open connections,
// and one that waits in Accept. At the limit, a new connection replaces the one that has been idle longest. A client
// that leaks connections therefore does not lock out the others.
type limitedListener struct {
	net.Listener
	limit  int
	log    *slog.Logger
	began  time.Time
	warned time.Time // belongs to the caller of Accept
	closed atomic.Bool
	mu     sync.Mutex
	open   map[*limitedConn]struct{}
}

// limitConnections limits a TCP listener. The server's ConnState must be trackIdleness.
func limitConnections(l net.Listener, limit int, log *slog.Logger) net.Listener {
	return &limitedListener{Listener: l, limit: limit, log: log, began: time.Now(), open: map[*limitedConn]struct{}{}}
}

type limitedConn struct {
	*rawconn.Conn
	from      *limitedListener
	idleSince atomic.Int64 // time since from.began; 0 during a request
}

// trackIdleness records whether a connection has a request in progress.
func trackIdleness(c net.Conn, state http.ConnState) {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn()
	}
	switch c := c.(*limitedConn); state {
	case http.StateNew, http.StateIdle:
		c.idleSince.Store(int64(time.Since(c.from.began)))
	default:
		c.idleSince.Store(0)
	}
}

func (c *limitedConn) Close() error {
	c.from.mu.Lock()
	delete(c.from.open, c)
	c.from.mu.Unlock()
	return c.TCPConn.Close()
}

func (l *limitedListener) Close() error {
	l.closed.Store(true)
	return l.Listener.Close()
}

func (l *limitedListener) Accept() (net.Conn, error) {
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c := &limitedConn{Conn: rawconn.New(accepted.(*net.TCPConn)), from: l}
	for !l.closed.Load() {
		added, idlest := l.add(c)
		if added {
			return c, nil
		}
		if time.Since(l.warned) >= limitWarningInterval {
			l.warned = time.Now()
			l.log.Warn("too many HTTP connections, so idle ones are closed; look for a client that leaks them, or raise the limit on open files",
				"limit", l.limit)
		}
		if idlest != nil {
			idlest.Close()
		} else {
			time.Sleep(idlePoll)
		}
	}
	accepted.Close()
	return nil, net.ErrClosed
}

// add records c if the limit allows. Otherwise it returns the connection to close, or nil.
func (l *limitedListener) add(c *limitedConn) (added bool, idlest *limitedConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.open) < l.limit {
		l.open[c] = struct{}{}
		return true, nil
	}
	oldest := int64(time.Since(l.began) - minIdle)
	for other := range l.open {
		if since := other.idleSince.Load(); since != 0 && since <= oldest {
			idlest = other
			oldest = since
		}
	}
	return false, idlest
}

var (
	queryStart     = []byte("POST /query")
	handshakeStart = []byte{0x16} // of TLS
)

// clientHasLeft reports whether the client has closed an unread TCP connection, and can expect nothing of it. One that has
// closed only its sending side looks the same, and net/http serves all its requests except queries, which it cancels.
func clientHasLeft(c net.Conn) (left bool) {
	if limited, ok := c.(*limitedConn); ok {
		c = limited.TCPConn
	}
	socket, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		return true
	}
	err = socket.Control(func(fd uintptr) {
		if events, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0); events <= 0 {
			return
		}
		head := make([]byte, len(queryStart))
		n, _, _ := unix.Recvfrom(int(fd), head, unix.MSG_PEEK|unix.MSG_DONTWAIT)
		left = n <= 0 || bytes.Equal(head, queryStart) || bytes.HasPrefix(head, handshakeStart)
	})
	return left || err != nil // we have closed it
}
