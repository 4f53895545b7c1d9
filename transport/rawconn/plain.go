//go:build !linux || race

package rawconn

import "net"

type calls struct{}

// New takes over an open connection.
func New(c *net.TCPConn) *Conn { return &Conn{TCPConn: c} }

// WritePair writes head and then tail, without joining them in memory. The race detector learns no order from net.Buffers.
func (c *Conn) WritePair(head, tail []byte) (int, error) {
	n, err := c.Write(head)
	if err != nil || len(tail) == 0 {
		return n, err
	}
	more, err := c.Write(tail)
	return n + more, err
}
