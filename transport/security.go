package transport

import "net"

// Security authenticates and encrypts connections between nodes. Both methods complete a
// handshake within the deadline of conn. They close conn on failure; otherwise closing the
// returned connection does.
type Security interface {
	Client(conn net.Conn) (net.Conn, error)
	Server(conn net.Conn) (net.Conn, error)
}
