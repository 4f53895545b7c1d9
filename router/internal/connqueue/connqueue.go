// Package connqueue orders the new connections of an HTTP server, so that a storm of them ends.
//
// Clients close a connection after a timeout, and open another. After one stall of a full node, all of them do.
// If the server takes these connections as they come, their goroutines fill the scheduler, and each request is as late
// as the one that it repeats. The server therefore gets a few at a time, the newest first. Those clients are served
// in time and keep their connections, so the storm subsides.
package connqueue

import (
	"net"
	"sync"
	"time"
)

// Config is the configuration of a listener.
type Config struct {
	PerTurn int           // the connections that Accept returns between two calls of GiveWay
	MaxWait time.Duration // a connection that newer ones have passed for this long is closed
	// GiveWay returns once the process's other work has had its turn.
	GiveWay func()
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
	waiting []arrival // the oldest first
}

type arrival struct {
	conn net.Conn
	at   time.Time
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
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting = append(l.waiting, arrival{conn, now})
	for now.Sub(l.waiting[0].at) > l.cfg.MaxWait {
		l.waiting[0].conn.Close()
		l.waiting[0] = arrival{}
		l.waiting = l.waiting[1:]
	}
	select {
	case l.arrived <- struct{}{}:
	default:
	}
}

// takeNewest returns nil if no connection waits.
func (l *listener) takeNewest() net.Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := len(l.waiting) - 1
	if last < 0 {
		return nil
	}
	conn := l.waiting[last].conn
	l.waiting[last] = arrival{}
	l.waiting = l.waiting[:last]
	return conn
}

func (l *listener) Accept() (net.Conn, error) {
	if l.inTurn == l.cfg.PerTurn {
		l.cfg.GiveWay()
		l.inTurn = 0
	}
	for {
		if conn := l.takeNewest(); conn != nil {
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
	for conn := l.takeNewest(); conn != nil; conn = l.takeNewest() {
		conn.Close()
	}
	return err
}
