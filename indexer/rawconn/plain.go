//go:build !linux || race

package rawconn

import "net"

type calls struct{}

// New takes over an open connection.
func New(c *net.TCPConn) *Conn { return &Conn{TCPConn: c} }

// WritePair writes head and then tail, without joining them in memory.
func (c *Conn) WritePair(head, tail []byte) (int, error) {
	n, err := (&net.Buffers{head, tail}).WriteTo(c.TCPConn)
	return int(n), err
}
