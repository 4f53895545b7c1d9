package limited

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// plainHTTP sends queries to the nodes in turn, with RouterTimeout. net/http's client would fill the load's core
// before the nodes are overloaded.
type plainHTTP struct {
	nodes []*plainNode
	turn  atomic.Uint32
}

type plainNode struct {
	address string
	mu      sync.Mutex
	idle    []*plainConn
}

type plainConn struct {
	net.Conn
	in *bufio.Reader
}

var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// newPlainHTTP returns a client for the nodes that run now.
func (c *Cluster) newPlainHTTP() *plainHTTP {
	p := new(plainHTTP)
	for _, n := range c.running() {
		p.nodes = append(p.nodes, &plainNode{address: n.host.IP() + httpPort})
	}
	return p
}

// query posts a body with some header lines, and passes a successful response to use, which must not keep it.
func (p *plainHTTP) query(header string, body []byte, use func(http.Header, []byte) error) error {
	deadline := time.Now().Add(RouterTimeout)
	n := p.nodes[int(p.turn.Add(1))%len(p.nodes)]
	conn, err := n.take(deadline)
	if err != nil {
		return err
	}
	_ = conn.SetDeadline(deadline) // a closed connection fails below, as after a failed write
	fmt.Fprintf(conn, "POST /query_by_hash HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n%s\r\n%s", n.address, len(body), header, body)
	res, err := http.ReadResponse(conn.in, nil)
	response := buffers.Get().(*bytes.Buffer)
	defer buffers.Put(response)
	response.Reset()
	if err == nil {
		_, err = response.ReadFrom(res.Body)
	}
	if err != nil || res.Close {
		conn.Close()
	} else {
		n.put(conn)
	}
	switch {
	case err != nil:
		return err
	case res.StatusCode != http.StatusOK:
		return errors.New(response.String())
	}
	return use(res.Header, response.Bytes())
}

func (n *plainNode) take(deadline time.Time) (*plainConn, error) {
	n.mu.Lock()
	if last := len(n.idle) - 1; last >= 0 {
		defer n.mu.Unlock()
		conn := n.idle[last]
		n.idle = n.idle[:last]
		return conn, nil
	}
	n.mu.Unlock()
	conn, err := (&net.Dialer{Deadline: deadline, Control: resetOnClose}).Dial("tcp", n.address)
	if err != nil {
		return nil, err
	}
	return &plainConn{conn, bufio.NewReader(conn)}, nil
}

// resetOnClose avoids TIME_WAIT, which would use up the ports of this one host that stands for many. It precedes
// the dial, because one that times out also closes its connection.
func resetOnClose(_, _ string, socket syscall.RawConn) error {
	var err error
	controlErr := socket.Control(func(fd uintptr) {
		err = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	})
	return errors.Join(controlErr, err)
}

func (n *plainNode) put(conn *plainConn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.idle = append(n.idle, conn)
}
