package zmtp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// Network creates meshes. The zero value is usable.
type Network struct {
	// Security, if set, secures every connection before the ZMTP handshake.
	Security transport.Security
}

// mesh implements transport.Mesh.
type mesh struct {
	// These fields are immutable after construction.
	cfg      transport.MeshConfig
	security transport.Security // nil = plain TCP
	log      *slog.Logger
	listener *net.TCPListener
	ctx      context.Context // canceled by Close; stops all goroutines
	cancel   context.CancelFunc
	peers    atomic.Pointer[map[string]*peer] // by name; the map is immutable and is replaced atomically under mu

	handlerMu sync.Mutex // held while the Handler runs, unless it is concurrent

	// mu guards the fields that it contains.
	mu struct {
		sync.Mutex
		closed   bool              // Close was called
		work     sync.WaitGroup    // running goroutines; none starts once closed is set
		incoming map[net.Conn]bool // accepted connections, which Close closes
	}
}

var (
	_ transport.MeshNetwork = Network{}
	_ transport.Mesh        = (*mesh)(nil)
)

// Now implements transport.MeshNetwork.
func (Network) Now() time.Time { return time.Now() }

// NewMesh implements transport.MeshNetwork.
func (n Network) NewMesh(cfg transport.MeshConfig) (transport.Mesh, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("new mesh: %w", err)
	}
	cfg = cfg.WithDefaults()
	address, err := bindAddress(cfg.Bind)
	if err != nil {
		return nil, fmt.Errorf("new mesh %s: %w", cfg.Name, err)
	}
	l, err := net.Listen("tcp", address)
	if errors.Is(err, syscall.EADDRINUSE) {
		return nil, fmt.Errorf("new mesh %s: bind %s: %w", cfg.Name, cfg.Bind, transport.ErrAddressInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("new mesh %s: bind: %w %q: %w", cfg.Name, transport.ErrEndpoint, cfg.Bind, err)
	}
	m := &mesh{cfg: cfg, security: n.Security, log: cfg.Logger.With("mesh", cfg.Name), listener: l.(*net.TCPListener)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.peers.Store(&map[string]*peer{})
	m.mu.incoming = map[net.Conn]bool{}
	m.spawn(m.accept)
	return m, nil
}

// spawn runs fn on a goroutine that Close waits for. If the mesh is closed, it returns false instead.
func (m *mesh) spawn(fn func()) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return false
	}
	m.mu.work.Go(fn)
	return true
}

// Endpoint implements transport.Mesh.
func (m *mesh) Endpoint() string { return scheme + m.listener.Addr().String() }

// SetPeer implements transport.Mesh.
func (m *mesh) SetPeer(name, endpoint string) error {
	if err := transport.CheckNodeName(name); err != nil {
		return fmt.Errorf("mesh %s: set peer: %w", m.cfg.Name, err)
	}
	address := ""
	if endpoint != "" {
		var err error
		if address, err = peerAddress(endpoint); err != nil {
			return fmt.Errorf("mesh %s: set peer %s: %w", m.cfg.Name, name, err)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return fmt.Errorf("mesh %s: set peer %s: %w", m.cfg.Name, name, transport.ErrClosed)
	}
	peers := *m.peers.Load()
	old := peers[name]
	if old != nil && old.address == address || old == nil && address == "" {
		return nil
	}
	next := maps.Clone(peers)
	delete(next, name)
	if old != nil {
		old.cancel()
	}
	if address != "" {
		p := &peer{mesh: m, name: name, address: address, peerConnected: make(chan struct{}, 1)}
		p.ctx, p.cancel = context.WithCancel(m.ctx)
		next[name] = p
		m.mu.work.Go(p.run)
	}
	m.peers.Store(&next)
	return nil
}

// Send implements transport.Mesh.
func (m *mesh) Send(to string, parts ...[]byte) bool {
	p := (*m.peers.Load())[to]
	return p != nil && p.send(parts, false)
}

// Queue implements transport.Mesh.
func (m *mesh) Queue(to string, parts ...[]byte) bool {
	p := (*m.peers.Load())[to]
	return p != nil && p.send(parts, true)
}

// Flush implements transport.Mesh.
func (m *mesh) Flush() {
	for _, p := range *m.peers.Load() {
		p.flush()
	}
}

// Close implements transport.Mesh.
func (m *mesh) Close() error {
	m.mu.Lock()
	first := !m.mu.closed
	m.mu.closed = true
	for c := range m.mu.incoming {
		c.Close()
	}
	m.mu.Unlock()
	m.cancel()
	var err error
	if first {
		err = m.listener.Close()
	}
	m.mu.work.Wait()
	if err != nil {
		return fmt.Errorf("close mesh %s: %w", m.cfg.Name, err)
	}
	return nil
}

// accept accepts connections until the mesh is closed, and starts a receiving goroutine for each.
func (m *mesh) accept() {
	for {
		c, err := m.listener.AcceptTCP()
		if m.ctx.Err() != nil || errors.Is(err, net.ErrClosed) {
			if err == nil {
				c.Close()
			}
			return
		}
		if err != nil { // no descriptors left, for example
			m.log.Error("accept", "error", err)
			select {
			case <-m.ctx.Done():
			case <-time.After(retryMin):
			}
			continue
		}
		m.mu.Lock()
		m.mu.incoming[c] = true
		m.mu.Unlock()
		if !m.spawn(func() { m.receive(c) }) {
			c.Close()
		}
	}
}
