package server

import (
	"cmp"
	"crypto/tls"
	"log/slog"
	"math"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/router/server/internal/connqueue"
	"github.com/kvcluster/kvcluster/router/server/internal/gate"
	"github.com/kvcluster/kvcluster/transport/rawconn"
)

// connectionsPerTurn is per core. Their first requests take about as long as one turn of the gate.
const connectionsPerTurn = 16

// queueConnections takes over the API's port, and applies Config.MaxConnections.
func (s *Server) queueConnections(port net.Listener) (net.Listener, error) {
	var limited *limitedListener
	queue, err := connqueue.New(port.(*net.TCPListener), connqueue.Config{
		PerTurn: func() int { return connectionsPerTurn * threads() },
		Free:    func() int { return limited.free() },
		GiveWay: gate.AwaitPoll,
		Gate:    s.gate.Load,
		Refusal: unreadRefusal(),
	})
	if err != nil {
		return nil, err
	}
	limited = limitConnections(queue, cmp.Or(s.cfg.MaxConnections, math.MaxInt), s.log)
	return limited, nil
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
func limitConnections(l net.Listener, limit int, log *slog.Logger) *limitedListener {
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

// Accept goes on after Close until the listener fails, and closes the connections that were waiting in it.
func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		accepted, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		c := &limitedConn{Conn: rawconn.New(accepted.(*net.TCPConn)), from: l}
		if l.awaitPlace(c) {
			return c, nil
		}
		accepted.Close()
	}
}

// awaitPlace adds c, unless the listener is closed first.
func (l *limitedListener) awaitPlace(c *limitedConn) bool {
	for !l.closed.Load() {
		added, idlest := l.add(c)
		if added {
			return true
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
	return false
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

// free returns how many further connections the limit allows.
func (l *limitedListener) free() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.limit - len(l.open)
}
