package proxy

import (
	"context"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/kvcluster/kvcluster/router/routing"
)

const (
	drainPoll = 20 * time.Millisecond
	// firstRequestWait is the time in which a connection that was just accepted may still send a request.
	firstRequestWait = time.Second
	// DefaultLinger is the Config.Linger with which a busy client loses no request.
	DefaultLinger = time.Second
)

// drain lets the requests and tunnels of a server finish, whose listener is closed.
//
// A client cannot tell whether a request has arrived that crossed the close of its connection, and does not retry it.
// http.Server.Shutdown closes a connection right after a response, which is when a busy client sends the next request.
// So drain serves that request, with a response that announces the close, and closes only connections that stay idle.
func (p *Proxy) drain(server *http.Server, cutRequests func()) {
	p.draining.Store(true)
	began := time.Now()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		for ctx.Err() == nil && (p.closeIdleConns(began) > 0 || p.handlers.Load() > 0) {
			time.Sleep(drainPoll)
		}
	}()
	p.core.Drain(p.cfg.Drain, finished, func() {
		server.Close()
		cutRequests() // for the tunnels
	})
}

type connState struct {
	state http.ConnState
	since time.Time
}

// trackConn is http.Server.ConnState.
func (p *Proxy) trackConn(c net.Conn, state http.ConnState) {
	meterNextRequest(c, state)
	if state == http.StateClosed || state == http.StateHijacked {
		p.conns.Delete(c)
	} else {
		p.conns.Store(c, connState{state, time.Now()})
	}
}

// closeIdleConns closes the connections that have had their time for a request during the drain, and counts the others.
func (p *Proxy) closeIdleConns(drainBegan time.Time) (open int) {
	for key, value := range p.conns.Range {
		c := value.(connState)
		idle := min(time.Since(c.since), time.Since(drainBegan))
		if c.state == http.StateIdle && idle >= p.cfg.Linger || c.state == http.StateNew && idle >= firstRequestWait {
			p.conns.Delete(key)
			go key.(net.Conn).Close() // TLS waits for a client that does not read
		} else {
			open++
		}
	}
	return open
}

// tunnel is the engine's side of a WebSocket.
type tunnel struct {
	io.ReadWriteCloser
	attempt *routing.Attempt
}

func (t tunnel) Read(p []byte) (int, error) {
	n, err := t.ReadWriteCloser.Read(p)
	t.attempt.Relayed(p[:n])
	return n, err
}

// CloseWrite passes the client's half-close on.
func (t tunnel) CloseWrite() error { return closeWrite(t.ReadWriteCloser) }
