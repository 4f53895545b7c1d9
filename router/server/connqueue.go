package server

import (
	"errors"
	"net"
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
