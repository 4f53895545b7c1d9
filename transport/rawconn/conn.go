package rawconn

import "net"

// Conn is a TCP connection. One goroutine at a time may read it, and one may write it.
type Conn struct {
	*net.TCPConn
	calls
}

// Wrap returns a Conn for a TCP connection, and any other as it is.
func Wrap(c net.Conn) net.Conn {
	if tcp, ok := c.(*net.TCPConn); ok {
		return New(tcp)
	}
	return c
}
