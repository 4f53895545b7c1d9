package transport

import (
	"errors"
	"net"
)

// ErrTryPlaintext is wrapped by an error of Security.Client if the peer may be a node that has yet to get the key.
// The caller then dials again, and does not secure that connection.
var ErrTryPlaintext = errors.New("the peer may lack the key")

// Security authenticates and encrypts connections between nodes. Both methods complete a
// handshake within the deadline of conn. They close conn on failure; otherwise closing the
// returned connection does.
type Security interface {
	Client(conn net.Conn) (net.Conn, error)
	Server(conn net.Conn) (net.Conn, error)
}
