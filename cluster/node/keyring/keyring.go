// Package keyring secures the connections between nodes with the cluster's shared keys.
//
// Connections use mutual TLS 1.3. Each key yields one Ed25519 identity. A node presents the
// identity of its first key and accepts those of all its keys, so no certificate authority is
// needed. A key proves membership of the cluster; it does not tell nodes apart.
package keyring

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/indexer/metric"
	"github.com/kvcluster/kvcluster/router/auth"
)

// failureLogInterval limits warnings, since a peer with the wrong key keeps reconnecting.
const failureLogInterval = 10 * time.Second

var errUnknownKey = errors.New("the peer's key is not in this node's --key-file")

// Keyring implements transport.Security. It is safe for concurrent use.
type Keyring struct {
	log *slog.Logger
	mu  struct {
		sync.Mutex
		keys       [][]byte
		identities []identity // in the order of keys
		queryToken string     // of the first key
		open       map[*conn]struct{}
		listener   func(keys [][]byte) error
		failures   uint64
		lastLog    time.Time
	}
}

// New returns a keyring with at least one key.
func New(keys [][]byte, log *slog.Logger) (*Keyring, error) {
	k := &Keyring{log: log}
	k.mu.open = map[*conn]struct{}{}
	return k, k.Replace(keys)
}

// Replace installs keys, and closes the connections of peers that presented a removed one.
func (k *Keyring) Replace(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("a keyring needs at least one key")
	}
	identities := make([]identity, len(keys))
	for i, key := range keys {
		var err error
		if identities[i], err = deriveIdentity(key); err != nil {
			return err
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.listener != nil {
		if err := k.mu.listener(keys); err != nil {
			return err
		}
	}
	k.mu.keys, k.mu.identities = keys, identities
	k.mu.queryToken = auth.Token(keys[0], auth.Query)
	for c := range k.mu.open {
		if !k.acceptsLocked(c.peer) {
			_ = c.NetConn().Close() // its owner sees the error and reconnects
		}
	}
	return nil
}

// Primary returns the key that this node presents.
func (k *Keyring) Primary() []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.keys[0]
}

// QueryToken returns the token with which this process queries the other members.
func (k *Keyring) QueryToken() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.mu.queryToken
}

// Follow calls fn with the keys now and at every Replace. It replaces an earlier fn.
func (k *Keyring) Follow(fn func(keys [][]byte) error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.listener = fn
	return fn(k.mu.keys)
}

func (k *Keyring) acceptsLocked(peer any) bool {
	return slices.ContainsFunc(k.mu.identities, func(id identity) bool { return id.public.Equal(peer) })
}

// Client implements transport.Security.
func (k *Keyring) Client(raw net.Conn) (net.Conn, error) { return k.secure(raw, tls.Client) }

// Server implements transport.Security.
func (k *Keyring) Server(raw net.Conn) (net.Conn, error) { return k.secure(raw, tls.Server) }

func (k *Keyring) secure(raw net.Conn, side func(net.Conn, *tls.Config) *tls.Conn) (net.Conn, error) {
	c, err := k.handshake(raw, side)
	if err != nil {
		k.noteFailure(raw.RemoteAddr(), err)
	}
	return c, err
}

func (k *Keyring) handshake(raw net.Conn, side func(net.Conn, *tls.Config) *tls.Conn) (net.Conn, error) {
	c := &conn{ring: k}
	k.mu.Lock()
	own := k.mu.identities[0].cert
	k.mu.Unlock()
	c.Conn = side(raw, &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{own},
		ClientAuth:             tls.RequireAnyClientCert,
		SessionTicketsDisabled: true,
		// VerifyConnection pins the public key instead of verifying a chain. crypto/tls still
		// verifies that the peer holds the private key.
		InsecureSkipVerify: true,
		VerifyConnection:   c.admit,
	})
	if err := c.Handshake(); err != nil {
		_ = c.Close()
		return nil, fmt.Errorf("TLS handshake with %s: %w", raw.RemoteAddr(), err)
	}
	return c, nil
}

// noteFailure ignores TCP health checks and peers that died or stalled during the handshake.
func (k *Keyring) noteFailure(peer net.Addr, err error) {
	if op, ok := errors.AsType[*net.OpError](err); errors.Is(err, io.EOF) || ok && (op.Op == "read" || op.Op == "write") {
		return
	}
	k.mu.Lock()
	k.mu.failures++
	due := time.Since(k.mu.lastLog) >= failureLogInterval
	if due {
		k.mu.lastLog = time.Now()
	}
	k.mu.Unlock()
	if due {
		k.log.Warn("TLS handshake between nodes failed; all nodes need the same --key-file", "peer", peer.String(), "error", err)
	}
}

// CollectMetrics implements metric.Source. A nil keyring has no metrics.
func (k *Keyring) CollectMetrics(out metric.Sink) {
	if k == nil {
		return
	}
	k.mu.Lock()
	identities, failures := k.mu.identities, k.mu.failures
	k.mu.Unlock()
	out.Counter("kvcluster_node_tls_failures_total", "Refused TLS handshakes on the Raft and link ports.", failures)
	for i, id := range identities {
		out.Gauge("kvcluster_node_key_position", "Position of each loaded key in the key file; 1 is the key in use.", float64(i+1), "fingerprint", id.fingerprint())
	}
}

// conn is a TLS connection that Replace can revoke.
type conn struct {
	*tls.Conn
	ring *Keyring
	peer any // public key; guarded by ring.mu
}

// admit checks and registers the peer under one lock, so that Replace cannot miss the connection.
func (c *conn) admit(state tls.ConnectionState) error {
	c.ring.mu.Lock()
	defer c.ring.mu.Unlock()
	if len(state.PeerCertificates) == 0 || !c.ring.acceptsLocked(state.PeerCertificates[0].PublicKey) {
		return errUnknownKey
	}
	c.peer = state.PeerCertificates[0].PublicKey
	c.ring.mu.open[c] = struct{}{}
	return nil
}

// Close omits TLS's close_notify, which can block for seconds on a stalled peer. Raft and links
// frame their messages, so they detect truncation themselves.
func (c *conn) Close() error {
	c.ring.mu.Lock()
	delete(c.ring.mu.open, c)
	c.ring.mu.Unlock()
	return c.NetConn().Close()
}
