package raftlog

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/rawconn"
)

// ErrForeignServer means that the peer refused the greeting. It is not the intended server, belongs to another
// cluster or to none, or has no protocol version in common with this server.
var ErrForeignServer = errors.New("another server answers at this address")

// Wire is a Raft transport over TCP. Raft trusts any peer, so if another server took over a dead server's
// address, a leader could write into a foreign cluster's log or count one server's responses twice. Every
// connection therefore begins with a greeting that names the intended cluster and server.
//
//	| "KVRAFT" | version u8 | cluster length u8 | server length u8 | cluster | server |     greeting
//	| verdict u8 |                                                                         response
type Wire struct {
	*raft.NetworkTransport // serves incoming RPCs
	streams                *streams
	pools                  *pools
}

// WireConfig configures a Wire.
type WireConfig struct {
	ServerID string
	Bind     string // host:port to listen on
	Pool     int    // connections kept to each server
	Timeout  time.Duration
	Logger   *slog.Logger
	// Security, if set, secures every connection before its greeting.
	Security transport.Security
	// Advertise is the host:port that other servers connect to, if it is not Bind.
	Advertise string
}

// NewWire starts listening. It refuses all peers until SetCluster is called. The caller must call Close.
func NewWire(cfg WireConfig) (*Wire, error) {
	l, err := net.Listen("tcp", cfg.Bind)
	if err != nil {
		return nil, err
	}
	at, ok := l.Addr().(*net.TCPAddr)
	if cfg.Advertise != "" && cfg.Advertise != cfg.Bind {
		if at, err = net.ResolveTCPAddr("tcp", cfg.Advertise); err != nil {
			return nil, errors.Join(err, l.Close())
		}
	}
	if !ok || at.IP.IsUnspecified() {
		return nil, errors.Join(fmt.Errorf("%s is no address that other servers reach", cfg.Bind), l.Close())
	}
	s := &streams{listener: l, address: at, self: cfg.ServerID, security: cfg.Security, greeted: make(chan net.Conn), done: make(chan struct{}), greetSlots: make(chan struct{}, maxGreeting)}
	s.cluster.Store(new(string))
	go s.run()
	tc := raft.NetworkTransportConfig{Stream: s, MaxPool: cfg.Pool, Timeout: cfg.Timeout, Logger: HCLog(cfg.Logger)}
	return &Wire{raft.NewNetworkTransportWithConfig(&tc), s, &pools{streams: s, cfg: tc, targets: map[raft.ServerAddress]*pool{}}}, nil
}

// Close stops listening and closes the outgoing connections.
func (w *Wire) Close() error {
	w.pools.close()
	return w.NetworkTransport.Close()
}

// SetCluster sets the ID of the cluster that this server belongs to.
func (w *Wire) SetCluster(id string) { w.streams.cluster.Store(&id) }

// SetFinder sets a function that returns a server's current address, or "" if it is unknown. The result
// overrides the address in the Raft configuration. Without it, if a quorum restarted at new addresses, no leader
// could be elected to record them.
func (w *Wire) SetFinder(find func(serverID string) string) { w.streams.find.Store(&find) }

// qualifyAddress prefixes an address with the ID of the intended server. Dial splits the two again.
func qualifyAddress(id raft.ServerID, at raft.ServerAddress) raft.ServerAddress {
	return raft.ServerAddress(id) + "@" + at
}

// AppendEntriesPipeline implements raft.Transport.
func (w *Wire) AppendEntriesPipeline(id raft.ServerID, at raft.ServerAddress) (raft.AppendPipeline, error) {
	p, target := w.pools.to(id, at)
	return p.AppendEntriesPipeline(id, target)
}

// AppendEntries implements raft.Transport.
func (w *Wire) AppendEntries(id raft.ServerID, at raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	p, target := w.pools.to(id, at)
	return p.AppendEntries(id, target, req, resp)
}

// RequestVote implements raft.Transport.
func (w *Wire) RequestVote(id raft.ServerID, at raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	p, target := w.pools.to(id, at)
	return p.RequestVote(id, target, req, resp)
}

// RequestPreVote implements raft.Transport.
func (w *Wire) RequestPreVote(id raft.ServerID, at raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	p, target := w.pools.to(id, at)
	return p.RequestPreVote(id, target, req, resp)
}

// InstallSnapshot implements raft.Transport.
func (w *Wire) InstallSnapshot(id raft.ServerID, at raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	p, target := w.pools.to(id, at)
	return p.InstallSnapshot(id, target, req, resp, data)
}

// TimeoutNow implements raft.Transport.
func (w *Wire) TimeoutNow(id raft.ServerID, at raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	p, target := w.pools.to(id, at)
	return p.TimeoutNow(id, target, req, resp)
}

const (
	wireMagic = "KVRAFT"
	// greetTimeout bounds the duration of a greeting, and maxGreeting the number of concurrent incoming ones.
	greetTimeout = 5 * time.Second
	maxGreeting  = 64
)

// verdict is the response to a greeting.
type verdict byte

const (
	welcome verdict = iota
	otherCluster
	otherServer
	notReady // the server does not know its cluster ID yet
	otherVersion
)

func (v verdict) String() string {
	switch v {
	case otherCluster:
		return "it belongs to another cluster"
	case otherServer:
		return "it is another server of this cluster"
	case notReady:
		return "it has not joined yet"
	case otherVersion:
		return "it accepts none of this node's protocol versions"
	}
	return fmt.Sprintf("it answers with %d", byte(v))
}

// streams is the raft.StreamLayer of a Wire. It is safe for concurrent use: fields that are not atomic are
// immutable after NewWire.
type streams struct {
	listener   net.Listener
	address    net.Addr                                     // the advertised address
	self       string                                       // this server's ID
	cluster    atomic.Pointer[string]                       // this server's cluster ID; "" = not known yet
	find       atomic.Pointer[func(serverID string) string] // see Wire.SetFinder; nil = none
	greeted    chan net.Conn                                // passes admitted connections to Accept
	greetSlots chan struct{}                                // semaphore for greetings in progress
	done       chan struct{}                                // closed by Close
	closed     atomic.Bool                                  // set by the first Close

	security  transport.Security                           // nil = plain TCP
	protocols atomic.Pointer[func() (lowest, highest int)] // see Wire.SetProtocols
}

// Dial implements raft.StreamLayer.
func (s *streams) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	server, at, ok := strings.Cut(string(address), "@")
	cluster := *s.cluster.Load()
	if !ok || len(server) > 255 || len(cluster) > 255 {
		return nil, fmt.Errorf("raft: %q does not say which server is meant", address)
	}
	if find := s.find.Load(); find != nil {
		if now := (*find)(server); now != "" {
			at = now
		}
	}
	for lowest, protocol := s.acceptedProtocols(); ; protocol-- {
		hello := append([]byte(wireMagic), byte(protocol), byte(len(cluster)), byte(len(server)))
		hello = append(append(hello, cluster...), server...)
		conn, v, err := connect(at, hello, timeout, s.security)
		if v != otherVersion || protocol <= lowest {
			return conn, err
		}
	}
}

// connect dials and greets once. It returns a connection only with the verdict welcome.
func connect(at string, hello []byte, timeout time.Duration, security transport.Security) (net.Conn, verdict, error) {
	conn, err := net.DialTimeout("tcp", at, timeout)
	if err != nil {
		return nil, 0, err
	}
	conn = rawconn.Wrap(conn)
	_ = conn.SetDeadline(time.Now().Add(min(timeout, greetTimeout)))
	if security != nil {
		if conn, err = security.Client(conn); err != nil {
			return nil, 0, err
		}
	}
	response := [1]byte{}
	if _, err = conn.Write(hello); err == nil {
		_, err = io.ReadFull(conn, response[:])
	}
	if err == nil && verdict(response[0]) != welcome {
		err = fmt.Errorf("%w (%s): %s", ErrForeignServer, at, verdict(response[0]))
	}
	if err != nil {
		return nil, verdict(response[0]), errors.Join(err, conn.Close())
	}
	return conn, welcome, conn.SetDeadline(time.Time{})
}

// run accepts connections until Close, and admits each on its own goroutine.
func (s *streams) run() {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			if s.closed.Load() {
				return
			}
			time.Sleep(10 * time.Millisecond) // for example, out of file descriptors
			continue
		}
		select {
		case s.greetSlots <- struct{}{}:
		case <-s.done:
			conn.Close()
			return
		}
		go func() {
			conn := s.admit(rawconn.Wrap(conn))
			<-s.greetSlots
			if conn == nil {
				return
			}
			select {
			case s.greeted <- conn:
			case <-s.done:
				conn.Close()
			}
		}()
	}
}

// admit secures and greets an accepted connection. It closes a refused one and returns nil.
func (s *streams) admit(conn net.Conn) net.Conn {
	_ = conn.SetDeadline(time.Now().Add(greetTimeout))
	if s.security != nil {
		var err error
		if conn, err = s.security.Server(conn); err != nil {
			return nil
		}
	}
	if !s.greet(conn) {
		conn.Close()
		return nil
	}
	return conn
}

// greet reads a greeting, sends the verdict, and reports whether the connection is accepted.
func (s *streams) greet(conn net.Conn) bool {
	var head [len(wireMagic) + 3]byte
	if _, err := io.ReadFull(conn, head[:]); err != nil || string(head[:len(wireMagic)]) != wireMagic {
		return false
	}
	names := make([]byte, int(head[7])+int(head[8]))
	if _, err := io.ReadFull(conn, names); err != nil {
		return false
	}
	cluster, server, own := string(names[:head[7]]), string(names[head[7]:]), *s.cluster.Load()
	v := welcome
	switch {
	case !s.acceptsVersion(head[6]):
		v = otherVersion
	case own == "":
		v = notReady
	case cluster != own:
		v = otherCluster
	case server != s.self:
		v = otherServer
	}
	if _, err := conn.Write([]byte{byte(v)}); err != nil || v != welcome {
		return false
	}
	return conn.SetDeadline(time.Time{}) == nil
}

// Accept implements net.Listener.
func (s *streams) Accept() (net.Conn, error) {
	select {
	case conn := <-s.greeted:
		return conn, nil
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (s *streams) Close() error {
	if !s.closed.CompareAndSwap(false, true) {
		return nil
	}
	close(s.done)
	return s.listener.Close()
}

// Addr implements net.Listener.
func (s *streams) Addr() net.Addr { return s.address }

// SetProtocols sets the source of the protocol range that this server accepts. A server outside
// the range gets no connection, so it can neither win a vote nor receive entries that it would
// misread. The default is state.LowestProtocol only.
func (w *Wire) SetProtocols(accepted func() (lowest, highest int)) {
	w.streams.protocols.Store(&accepted)
}

func (s *streams) acceptedProtocols() (lowest, highest int) {
	if accepted := s.protocols.Load(); accepted != nil {
		return (*accepted)()
	}
	return state.LowestProtocol, state.LowestProtocol
}

func (s *streams) acceptsVersion(b byte) bool {
	lowest, highest := s.acceptedProtocols()
	return lowest <= int(b) && int(b) <= highest
}
