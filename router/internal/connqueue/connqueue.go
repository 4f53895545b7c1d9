// Package connqueue orders the new connections of an HTTP server, so that a storm of them ends.
//
// Clients close a connection after a timeout, and open another. After one stall of a full node, all of them do.
// If the server takes these connections as they come, their goroutines fill the scheduler, and each request is as late
// as the one that it repeats. The server therefore gets a few at a time, the newest first. Those clients are served
// in time and keep their connections, so the storm subsides.
//
// Each turn begins with the oldest client that is still there. A probe, which outwaits the storm's clients, is thus served.
package connqueue

import (
	"net"
	"sync"
)

// Config is the configuration of a listener.
type Config struct {
	PerTurn func() int          // the connections that Accept returns between two calls of GiveWay
	GiveWay func()              // returns once the process's other work has had its turn
	HasLeft func(net.Conn) bool // reports whether the client has closed a connection
}

type listener struct {
	net.Listener
	cfg        Config
	inTurn     int // belongs to the caller of Accept
	arrived    chan struct{}
	failed     chan error
	closed     chan struct{}
	closing    sync.Once
	collecting sync.WaitGroup

	mu      sync.Mutex
	waiting []net.Conn // the oldest first
}

// New takes all connections from l as they arrive. Only one goroutine may call Accept, and the caller must call Close.
func New(l net.Listener, cfg Config) net.Listener {
	in := &listener{Listener: l, cfg: cfg, arrived: make(chan struct{}, 1), failed: make(chan error), closed: make(chan struct{})}
	in.collecting.Go(in.collect)
	return in
}

// collect empties the kernel's queue, which is first in, first out.
func (l *listener) collect() {
	for {
		conn, err := l.Listener.Accept()
		if err == nil {
			l.add(conn)
			continue
		}
		select {
		case l.failed <- err: // the server decides whether to go on
		case <-l.closed:
			return
		}
	}
}

func (l *listener) add(conn net.Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting = append(l.waiting, conn)
	select {
	case l.arrived <- struct{}{}:
	default:
	}
}

// take returns the oldest or the newest connection, or nil, and how many others wait.
func (l *listener) take(oldest bool) (conn net.Conn, others int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := len(l.waiting) - 1
	switch {
	case last < 0:
	case oldest:
		conn, l.waiting[0] = l.waiting[0], nil
		l.waiting = l.waiting[1:]
	default:
		conn, l.waiting[last] = l.waiting[last], nil
		l.waiting = l.waiting[:last]
	}
	return conn, len(l.waiting)
}

func (l *listener) Accept() (net.Conn, error) {
	perTurn := l.cfg.PerTurn()
	if l.inTurn >= perTurn {
		l.cfg.GiveWay()
		l.inTurn = 0
	}
	for {
		conn, others := l.take(l.inTurn == 0)
		// Only in a storm, because a client that has closed just its sending side looks the same.
		if others >= perTurn && l.cfg.HasLeft(conn) {
			conn.Close()
			continue
		}
		if conn != nil {
			l.inTurn++
			return conn, nil
		}
		select {
		case <-l.arrived:
		case err := <-l.failed:
			return nil, err
		case <-l.closed:
			return nil, net.ErrClosed
		}
	}
}

// Close also closes the connections that wait.
func (l *listener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	err := l.Listener.Close()
	l.collecting.Wait()
	for conn, _ := l.take(true); conn != nil; conn, _ = l.take(true) {
		conn.Close()
	}
	return err
}
