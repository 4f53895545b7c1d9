package transport

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"time"
	"unicode"
)

// Default and fixed limits of a mesh.
const (
	// DefaultMeshMessage is the default of MeshConfig.MaxMessage. It is sized for the largest dump of a slot in
	// one response.
	DefaultMeshMessage = 64 << 20
	// DefaultMeshQueue is the default of MeshConfig.QueueBytes. It bounds memory and is not meant to absorb
	// stalls: a quarter of a second at 10 Gb/s would take 300 MB. Package link resends dropped frames.
	DefaultMeshQueue = 16 << 20
	// MeshQueueMessages limits the number of messages queued for one peer.
	MeshQueueMessages = 16_384
	// maxNodeName limits a node's name, in bytes. Its length must fit in one byte on the wire.
	maxNodeName = 200
)

// Mesh delivers messages between named nodes on a best-effort basis. A message may be lost, and after a
// reconnection it may arrive late or twice. It never arrives in part. Package transport/link builds reliable
// sessions on top of it.
//
// All methods are safe for concurrent use, and none waits for a peer.
type Mesh interface {
	// Endpoint returns the bound address, with the actual port.
	Endpoint() string
	// SetPeer sets the endpoint of a node. An empty endpoint removes the node. An invalid endpoint returns an
	// error and keeps the previous one. Setting the same endpoint again has no effect.
	SetPeer(name, endpoint string) error
	// Send sends the concatenation of parts as one message. It copies the parts before it returns. It returns
	// false if the message is dropped: the peer is unknown or not connected, the queue is full, the message is
	// too long, or the mesh is closed. A result of true does not guarantee delivery.
	Send(to string, parts ...[]byte) bool
	// Queue is like Send, but the message may wait for Flush or the next Send to the peer. A reply that the
	// Handler queues for the sender of its message needs no Flush. It is written once the mesh has handled the
	// messages that arrived together.
	Queue(to string, parts ...[]byte) bool
	// Flush writes the queued messages, with one write per peer.
	Flush()
	// Close returns once the handler is no longer called and the address is free. It must not be called from
	// the handler.
	Close() error
}

// MeshNetwork creates meshes. Packages zmtp and transporttest implement it.
type MeshNetwork interface {
	// NewMesh binds and starts to receive before it returns.
	NewMesh(cfg MeshConfig) (Mesh, error)
	// Now returns the time by which links measure their timeouts. A simulation gives each node its own.
	Now() time.Time
}

// MeshConfig configures one node's end of a mesh.
type MeshConfig struct {
	Name string // the name by which peers address this node
	Bind string // endpoint to listen on
	// MaxMessage bounds a message in bytes, in both directions; 0 = DefaultMeshMessage.
	MaxMessage int64
	// QueueBytes limits the bytes queued for one peer, excluding kernel buffers; 0 = DefaultMeshQueue.
	QueueBytes int64
	// Handler receives all messages, one at a time unless Concurrent is set. from is the name that the sender
	// claims. message is valid only during the call. Handler must not block, because later messages wait for it.
	Handler func(from string, message []byte)
	// Concurrent allows the mesh to call Handler for several connections at once. The messages of one connection
	// still arrive one at a time, and in order.
	Concurrent bool
	// Logger receives the mesh's log; nil = slog.Default().
	Logger *slog.Logger
}

// ErrMeshConfig means that a MeshConfig or a node name is invalid.
var ErrMeshConfig = errors.New("invalid mesh configuration")

// WithDefaults returns c with defaults in place of zero values.
func (c MeshConfig) WithDefaults() MeshConfig {
	if c.MaxMessage == 0 {
		c.MaxMessage = DefaultMeshMessage
	}
	if c.QueueBytes == 0 {
		c.QueueBytes = DefaultMeshQueue
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c
}

// Validate returns an error that lists every invalid field, or nil. The implementation validates endpoints.
func (c MeshConfig) Validate() error {
	var errs []error
	bad := func(format string, args ...any) {
		errs = append(errs, fmt.Errorf("%w: %s", ErrMeshConfig, fmt.Sprintf(format, args...)))
	}
	if err := CheckNodeName(c.Name); err != nil {
		errs = append(errs, err)
	}
	if c.MaxMessage < 0 || c.QueueBytes < 0 {
		bad("MaxMessage %d and QueueBytes %d must not be negative", c.MaxMessage, c.QueueBytes)
	}
	if c.Handler == nil {
		bad("no Handler")
	}
	return errors.Join(errs...)
}

// CheckNodeName returns an error if name is empty, too long, or contains a space or control character.
func CheckNodeName(name string) error {
	switch {
	case name == "":
		return fmt.Errorf("%w: a node needs a name", ErrMeshConfig)
	case len(name) > maxNodeName:
		return fmt.Errorf("%w: node name of %d bytes, at most %d", ErrMeshConfig, len(name), maxNodeName)
	case strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }):
		return fmt.Errorf("%w: node name %q has a blank or control character", ErrMeshConfig, name)
	}
	return nil
}

// Security authenticates and encrypts connections between nodes. Both methods complete a
// handshake within the deadline of conn. They close conn on failure; otherwise closing the
// returned connection does.
type Security interface {
	Client(conn net.Conn) (net.Conn, error)
	Server(conn net.Conn) (net.Conn, error)
}
