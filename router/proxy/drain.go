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
)

// drain lets the requests and tunnels of a server finish, whose listener is closed.
func (p *Proxy) drain(server *http.Server) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		// Shutdown drops a request whose headers it has not read yet.
		for began := time.Now(); p.hasNewConns() && time.Since(began) < firstRequestWait; {
			time.Sleep(drainPoll)
		}
		_ = server.Shutdown(ctx) // fails only once the drain has given up
		for p.tunnels.Load() > 0 && ctx.Err() == nil {
			time.Sleep(drainPoll)
		}
	}()
	if !p.core.Drain(p.cfg.Drain, finished) {
		server.Close()
	}
}

// trackConn is http.Server.ConnState.
func (p *Proxy) trackConn(c net.Conn, state http.ConnState) {
	meterNextRequest(c, state)
	if state == http.StateNew {
		p.newConns.Store(c, nil)
	} else {
		p.newConns.Delete(c)
	}
}

func (p *Proxy) hasNewConns() bool {
	for range p.newConns.Range {
		return true
	}
	return false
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
