package dynamo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/tinylib/msgp/msgp"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport/rawconn"
)

const (
	// ioTimeout limits the arrival of a frame that has begun, and the delivery of a response.
	ioTimeout = 5 * time.Second
	// A request in progress counts against serverMemory with its size plus requestOverhead. At the limit, the
	// server reads no further frames.
	serverMemory, requestOverhead = 256 << 20, 64 << 10
)

// MaxPooledBytes is the largest request whose buffers are reused. Small requests would keep larger ones alive.
const MaxPooledBytes = 2 << 20

// Server responds to calls on the request plane. Its fields must not change once it serves.
type Server struct {
	// Handle appends the msgpack response to dst. It must not keep the request's body.
	Handle func(dst []byte, r Request) []byte
	// Late is the response if Handle has not returned within Timeout; 0 = no limit.
	Late    []byte
	Timeout time.Duration
	// MayRespond, if set, restricts the addresses that the server connects to. Its error refuses the request.
	MayRespond func(netip.Addr) error
	// MayRedirect, if set, is also asked if a caller on another machine names an address other than its own.
	MayRedirect func(netip.Addr) error
	// OnError is told of every request that gets no response.
	OnError func(error)
	// OnResponse, if set, is told of every request whose response was sent. It must not keep the request's body.
	OnResponse func(Request)
	// OnPing, if set, returns the reply to Inquire.
	OnPing func(topic string) string

	memory  *semaphore.Weighted
	buffers sync.Pool // *callBuffers
	sent    *lingering
}

// callBuffers has the message of a request, the result of Server.Handle, and the framed response.
type callBuffers struct{ message, data, wire []byte }

// Serve accepts connections until ctx ends. It then closes l, and returns once all acknowledged requests have
// their responses.
func (s *Server) Serve(ctx context.Context, l net.Listener) {
	s.memory = semaphore.NewWeighted(serverMemory)
	s.buffers.New = func() any { return new(callBuffers) }
	s.sent = new(lingering)
	defer s.sent.open.Wait()
	var running workers
	defer running.stop()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	acceptAll(l, func(conn net.Conn) {
		running.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			if err := s.read(ctx, rawconn.Wrap(conn), &running); err != nil && ctx.Err() == nil {
				s.OnError(fmt.Errorf("request from %s: %w", conn.RemoteAddr(), err))
			}
		})
	})
}

// acceptAll runs until l is closed. Other errors, such as a lack of descriptors, pass.
func acceptAll(l net.Listener, handle func(net.Conn)) {
	for {
		switch conn, err := l.Accept(); {
		case err == nil:
			handle(conn)
		case errors.Is(err, net.ErrClosed):
			return
		default:
			time.Sleep(retryDelay)
		}
	}
}

// startsTLS reports whether a connection begins with a TLS handshake record.
func startsTLS(r *bufio.Reader) bool {
	first, _ := r.Peek(2)
	return bytes.Equal(first, []byte{0x16, 0x03})
}

// read acknowledges the frames of one connection in order, and responds to them concurrently.
func (s *Server) read(ctx context.Context, conn net.Conn, running *workers) error {
	r := bufio.NewReaderSize(conn, 16<<10)
	if startsTLS(r) {
		return ErrTLS
	}
	for {
		_ = conn.SetDeadline(time.Time{}) // callers pool their connections
		if _, err := r.Peek(1); err != nil {
			return nil
		}
		_ = conn.SetReadDeadline(time.Now().Add(ioTimeout))
		b := s.buffers.Get().(*callBuffers)
		path, message, err := readFrame(b.message, r)
		if err != nil {
			return err
		}
		b.message = message
		if len(message) == 0 { // see Ping
			if err := acknowledge(conn, s.replyToPing(string(path))); err != nil {
				return err
			}
			continue
		}
		request, err := parseRequest(path, message)
		if err == nil {
			err = s.admit(conn, request.replyTo.Addr())
		}
		if err != nil {
			s.OnError(fmt.Errorf("request from %s: %w", conn.RemoteAddr(), err))
			if err := acknowledge(conn, "Server unavailable: "+err.Error()); err != nil {
				return err
			}
			continue
		}
		weight := int64(len(message) + requestOverhead)
		if err := s.memory.Acquire(ctx, weight); err != nil {
			return err
		}
		if err := acknowledge(conn, ""); err != nil {
			s.memory.Release(weight)
			return err
		}
		running.run(func() {
			defer s.memory.Release(weight)
			s.respond(request, b)
			if len(message) <= MaxPooledBytes {
				s.buffers.Put(b)
			}
		})
	}
}

// admit decides whether the response to a request on conn may go to an address.
func (s *Server) admit(conn net.Conn, to netip.Addr) error {
	if s.MayRespond != nil {
		if err := s.MayRespond(to); err != nil {
			return err
		}
	}
	if s.MayRedirect != nil && redirects(hostOf(conn.LocalAddr()), hostOf(conn.RemoteAddr()), plain(to)) {
		return s.MayRedirect(plain(to))
	}
	return nil
}

// redirects reports whether a response would lend the server's place in the network to its caller. A caller on the
// server's machine gains nothing, and may be a mesh's sidecar that hides the real one.
func redirects(server, caller, to netip.Addr) bool {
	return to != caller && caller != server && !caller.IsLoopback()
}

func hostOf(a net.Addr) netip.Addr { return plain(a.(*net.TCPAddr).AddrPort().Addr()) }

// plain returns the form in which addresses are compared.
func plain(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

// Ping checks that a Server at address reads requests. It sends a frame without a message, which only this package's
// servers acknowledge.
func Ping(ctx context.Context, address string) error {
	_, err := Inquire(ctx, address, "")
	return err
}

// maxPingReply limits the result of Inquire, in bytes.
const maxPingReply = 1 << 20

// Inquire is a Ping with a short topic. It returns the result of the server's OnPing, which is empty if there is none.
// The reply comes on the same connection, so the caller needs no open port.
func Inquire(ctx context.Context, address, topic string) ([]byte, error) {
	conn, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	frame := append(binary.BigEndian.AppendUint16(nil, uint16(len(topic))), topic...)
	if _, err := conn.Write(append(frame, make([]byte, 2+4)...)); err != nil {
		return nil, err
	}
	reply, err := readSized(nil, conn, 4, maxPingReply)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoAcknowledgement, err)
	}
	return reply, nil
}

// replyToPing returns nothing to a plain Ping, which has no topic.
func (s *Server) replyToPing(topic string) string {
	if topic == "" || s.OnPing == nil {
		return ""
	}
	return s.OnPing(topic)
}

func acknowledge(conn net.Conn, refusal string) error {
	_ = conn.SetWriteDeadline(time.Now().Add(ioTimeout))
	_, err := conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(refusal))), refusal...))
	return err
}

// dial connects without keep-alive probes, which would cost four system calls for each short connection.
func dial(ctx context.Context, address string) (net.Conn, error) {
	d := net.Dialer{Timeout: ioTimeout, KeepAlive: -1}
	return d.DialContext(ctx, "tcp", address)
}

func (s *Server) respond(r Request, b *callBuffers) {
	socket, early := noSocket, s.Timeout > 0 && s.Timeout <= time.Second
	if early { // a caller does not wait long for the first bytes of a connection
		socket = beginConnect(r.replyTo)
	}
	send := func(b *callBuffers) {
		if !early {
			socket = beginConnect(r.replyTo)
		}
		var err error
		if b.wire, err = r.appendResponse(b.wire[:0], b.data); err == nil {
			err = s.deliver(socket, r.replyTo, b.wire)
		} else if socket != noSocket {
			unix.Close(socket)
		}
		if err != nil {
			s.OnError(fmt.Errorf("respond to %s: %w", r.replyTo, err))
		} else if s.OnResponse != nil {
			s.OnResponse(r)
		}
	}
	var late *time.Timer
	var sentLate sync.WaitGroup
	if s.Timeout > 0 {
		sentLate.Add(1)
		late = time.AfterFunc(s.Timeout, func() {
			defer sentLate.Done()
			send(&callBuffers{data: s.Late})
		})
	}
	b.data = s.Handle(b.data[:0], r)
	if late == nil || late.Stop() {
		send(b)
	} else {
		sentLate.Wait()
	}
}

// A response is a stream of one item and an end marker.
const (
	itemHead = "\x82\xa4data"
	itemTail = "\xaecomplete_final\xc2"
	lastItem = "\x81\xaecomplete_final\xc3"
	sentinel = `"sentinel"`
)

// appendResponse appends all that the server sends on the connection for one response.
func (r Request) appendResponse(b, data []byte) ([]byte, error) {
	b = appendMessage(b, `{"subject":`+quote(r.subject)+`,"stream_type":"response"}`)
	b = appendMessage(b, `{"error":null}`)
	if !r.JSON {
		b = appendMessage(b, "", []byte(itemHead), data, []byte(itemTail))
		return appendMessage(appendMessage(b, "", []byte(lastItem)), sentinel), nil
	}
	var text bytes.Buffer
	_, err := msgp.UnmarshalAsJSON(&text, data)
	b = appendMessage(b, "", []byte(`{"data":`), text.Bytes(), []byte(`,"complete_final":false}`))
	return appendMessage(appendMessage(b, "", []byte(`{"complete_final":true}`)), sentinel), err
}

// maxIdleWorkers bounds the goroutines that wait for a request.
const maxIdleWorkers = 64

// workers runs functions concurrently, on goroutines that it reuses. A new one would grow its stack several times in
// each query.
type workers struct {
	sync.WaitGroup

	mu      sync.Mutex
	idle    []chan func() // the last has the warmest stack
	stopped bool
}

func (w *workers) run(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.idle) - 1; last >= 0 {
		w.idle[last] <- fn
		w.idle = w.idle[:last]
		return
	}
	next := make(chan func(), 1)
	next <- fn
	w.Go(func() {
		for fn := range next {
			fn()
			w.rest(next)
		}
	})
}

func (w *workers) rest(next chan func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped || len(w.idle) == maxIdleWorkers {
		close(next)
	} else {
		w.idle = append(w.idle, next)
	}
}

// stop waits for all functions.
func (w *workers) stop() {
	w.mu.Lock()
	for _, next := range w.idle {
		close(next)
	}
	w.idle, w.stopped = nil, true
	w.mu.Unlock()
	w.Wait()
}
