package dynamo

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/gjson"
)

// MaxResponse limits a response that is returned whole, in bytes. Call.Read has no limit.
const MaxResponse = 512 << 20

// ErrBusy means that a server has refused a call because of its load.
var ErrBusy = errors.New("the worker is busy")

// ErrNoAcknowledgement means that a server has accepted a connection, but has not acknowledged the request on it.
var ErrNoAcknowledgement = errors.New("no acknowledgement")

// overloaded begins the text of such a refusal.
const overloaded = "Server overloaded:"

// Call is a request to one endpoint.
type Call struct {
	Address, Path string // host:port, and the path of the endpoint's record
	Body          []byte // msgpack
	// OnProgress, if set, is called whenever bytes of the response have arrived.
	OnProgress func()
	// Read, if set, consumes the response while it arrives. The call then returns no bytes.
	Read func(*Response) error
}

// Caller makes calls on the request plane. A server responds on a connection of its own, so the Caller listens
// on each local address from which it has reached one. It accepts only responses that name the random ID of an
// open call. The zero value is ready, and listens only after the first call.
type Caller struct {
	// Port is the port to listen on; 0 = chosen automatically.
	Port uint16

	mu        sync.Mutex // guards the fields below
	listeners map[netip.Addr]net.Listener
	open      map[string]chan<- incoming // by subject
	closed    bool
}

// incoming is a connection that has named its call.
type incoming struct {
	net.Conn
	r *bufio.Reader
}

// Close stops listening. Open calls end with their contexts.
func (c *Caller) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, l := range c.listeners {
		l.Close()
	}
}

// Call returns the msgpack response. Only ctx limits the wait for it.
func (c *Caller) Call(ctx context.Context, call Call) ([]byte, error) {
	conn, err := dial(ctx, call.Address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return c.CallOn(ctx, conn, call)
}

// CallOn is Call on an open TCP connection to the server. After a success it can carry the next call.
func (c *Caller) CallOn(ctx context.Context, conn net.Conn, call Call) (_ []byte, err error) {
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	request := Request{Path: call.Path, Body: call.Body, subject: rand.Text()}
	arrived := make(chan incoming, 1)
	if request.replyTo, err = c.expect(conn.LocalAddr().(*net.TCPAddr).AddrPort().Addr().Unmap(), request.subject, arrived); err != nil {
		return nil, err
	}
	defer c.forget(request.subject, arrived)
	if _, err := conn.Write(request.appendFrame(nil)); err != nil {
		return nil, err
	}
	switch refusal, err := readSized(nil, conn, 4, maxHeader); {
	case err != nil:
		return nil, fmt.Errorf("%w (TLS on the request plane is not supported): %w", ErrNoAcknowledgement, err)
	case strings.HasPrefix(string(refusal), overloaded):
		return nil, fmt.Errorf("%w, and refused: %.200q", ErrBusy, refusal)
	case len(refusal) > 0:
		return nil, fmt.Errorf("refused: %.200q", refusal)
	}
	select {
	case in := <-arrived:
		defer in.Close()
		defer context.AfterFunc(ctx, func() { in.Close() })()
		if call.Read != nil {
			return nil, streamResponse(progressReader{in.r, call.OnProgress}, call.Read)
		}
		return readResponse(progressReader{in.r, call.OnProgress})
	case <-ctx.Done():
		return nil, fmt.Errorf("no response at %s: %w", request.replyTo, context.Cause(ctx))
	}
}

// expect opens a call, and returns the address for its response.
func (c *Caller) expect(local netip.Addr, subject string, arrived chan<- incoming) (netip.AddrPort, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return netip.AddrPort{}, net.ErrClosed
	}
	if c.listeners == nil {
		c.listeners, c.open = map[netip.Addr]net.Listener{}, map[string]chan<- incoming{}
	}
	if c.listeners[local] == nil {
		l, err := net.Listen("tcp", netip.AddrPortFrom(local, c.Port).String())
		if err != nil {
			return netip.AddrPort{}, err
		}
		c.listeners[local] = l
		go acceptAll(l, func(conn net.Conn) { go c.deliver(conn) })
	}
	c.open[subject] = arrived
	return netip.AddrPortFrom(local, uint16(c.listeners[local].Addr().(*net.TCPAddr).Port)), nil
}

func (c *Caller) forget(subject string, arrived <-chan incoming) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.open, subject)
	select {
	case in := <-arrived:
		in.Close()
	default:
	}
}

// deliver passes a connection to the call that it names.
func (c *Caller) deliver(conn net.Conn) {
	in := incoming{conn, bufio.NewReader(conn)}
	_ = conn.SetReadDeadline(time.Now().Add(ioTimeout))
	header, _, _ := readMessage(in.r, 0) // an error leaves no subject
	_ = conn.SetReadDeadline(time.Time{})
	subject := gjson.GetBytes(header, "subject").Str
	c.mu.Lock()
	defer c.mu.Unlock()
	if arrived := c.open[subject]; arrived != nil {
		delete(c.open, subject)
		arrived <- in
	} else {
		conn.Close()
	}
}

// readPrologue reads the message between the subject and the first item.
func readPrologue(r io.Reader) error {
	header, _, err := readMessage(r, 0)
	switch failure := gjson.GetBytes(header, "error"); {
	case err != nil || failure.Type == gjson.Null:
		return err
	case strings.Contains(failure.String(), overloaded):
		return fmt.Errorf("%w: %.200q", ErrBusy, failure.String())
	default:
		return fmt.Errorf("the server failed: %.200q", failure.String())
	}
}

// readEpilogue reads the end marker and the sentinel. A worker logs an error if the connection closes before them.
func readEpilogue(r io.Reader) {
	for range 2 {
		_, _, _ = readMessage(r, maxHeader)
	}
}

var errNoData = malformed("a response has no msgpack data")

// readResponse reads what follows the subject, and returns the data of the first item.
func readResponse(r io.Reader) (data []byte, err error) {
	if err := readPrologue(r); err != nil {
		return nil, err
	}
	_, body, err := readMessage(r, MaxResponse)
	if err != nil {
		return nil, err
	}
	item := reader{rest: body}
	for key := range item.fields {
		if value := item.skip(); string(key) == "data" {
			data = value
		}
	}
	if item.err != nil || data == nil {
		return nil, errNoData
	}
	readEpilogue(r)
	return data, nil
}

type progressReader struct {
	io.Reader
	report func()
}

func (p progressReader) Read(b []byte) (int, error) {
	n, err := p.Reader.Read(b)
	if n > 0 && p.report != nil {
		p.report()
	}
	return n, err
}
