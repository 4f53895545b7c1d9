package raftlog

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// idleTimeouts is the number of RPC timeouts after which the connections to an unused server are closed.
const idleTimeouts = 3

// pools holds the outgoing connections of a Wire. A raft.NetworkTransport keeps its connections to a removed
// server forever, and can only close all of them, so each target gets a transport of its own.
type pools struct {
	streams *streams                    // immutable
	cfg     raft.NetworkTransportConfig // immutable

	mu      sync.Mutex
	targets map[raft.ServerAddress]*pool // by qualified address; nil after close; guarded by mu
}

type pool struct {
	*raft.NetworkTransport
	idle *time.Timer
}

// close lets RPCs in progress finish. They then close their own connections.
func (p *pool) close() {
	p.idle.Stop()
	_ = p.Close() // always nil
	p.CloseStreams()
}

// to returns the transport for a server, and the address to pass to it.
func (ps *pools) to(id raft.ServerID, at raft.ServerAddress) (*pool, raft.ServerAddress) {
	target, idle := qualifyAddress(id, at), idleTimeouts*ps.cfg.Timeout
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.targets[target]; p != nil {
		p.idle.Reset(idle)
		return p, target
	}
	cfg := ps.cfg
	cfg.Stream = dialOnly{ps.streams, make(chan struct{})}
	p := &pool{raft.NewNetworkTransportWithConfig(&cfg), time.AfterFunc(idle, func() { ps.drop(target) })}
	if ps.targets == nil {
		p.close()
	} else {
		ps.targets[target] = p
	}
	return p, target
}

func (ps *pools) drop(target raft.ServerAddress) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p := ps.targets[target]; p != nil {
		p.close()
		delete(ps.targets, target)
	}
}

func (ps *pools) close() {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, p := range ps.targets {
		p.close()
	}
	ps.targets = nil
}

// dialOnly is a raft.StreamLayer that accepts no connections.
type dialOnly struct {
	raft.StreamLayer
	closed chan struct{}
}

func (d dialOnly) Accept() (net.Conn, error) {
	<-d.closed
	return nil, net.ErrClosed
}

func (d dialOnly) Close() error {
	close(d.closed)
	return nil
}
