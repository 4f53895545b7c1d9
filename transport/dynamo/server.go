package dynamo

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/tinylib/msgp/msgp"
	"golang.org/x/sync/semaphore"
)

const (
	// ioTimeout limits the arrival of a frame that has begun, and the delivery of a response.
	ioTimeout = 5 * time.Second
	// A request in progress counts against serverMemory with its size plus requestOverhead. At the limit, the
	// server reads no further frames.
	serverMemory, requestOverhead = 256 << 20, 64 << 10
	// dialAttempts is the number of tries to reach a caller, which would wait for ever without a response.
	dialAttempts = 3
	retryDelay   = 50 * time.Millisecond
)

// Server responds to calls on the request plane. Its fields must not change once it serves.
type Server struct {
	// Handle appends the msgpack response to dst. It must not keep the request's body.
	Handle func(dst []byte, r Request) []byte
	// Late is the response if Handle has not returned within Timeout; 0 = no limit.
	Late    []byte
	Timeout time.Duration
	// MayRespond, if set, restricts the addresses that the server connects to. Its error refuses the request.
	MayRespond func(netip.Addr) error
	// OnError is told of every request that gets no response.
	OnError func(error)

	memory  *semaphore.Weighted
	buffers sync.Pool // *callBuffers
}

// callBuffers has the message of a request, the result of Server.Handle, and the framed response.
type callBuffers struct{ message, data, wire []byte }

// Serve accepts connections until ctx ends. It then closes l, and returns once all acknowledged requests have
// their responses.
func (s *Server) Serve(ctx context.Context, l net.Listener) {
	s.memory = semaphore.NewWeighted(serverMemory)
	s.buffers.New = func() any { return new(callBuffers) }
	var running sync.WaitGroup
	defer running.Wait()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	acceptAll(l, func(conn net.Conn) {
		running.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			if err := s.read(ctx, conn, &running); err != nil && ctx.Err() == nil {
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
func (s *Server) read(ctx context.Context, conn net.Conn, running *sync.WaitGroup) error {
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
			if err := acknowledge(conn, ""); err != nil {
				return err
			}
			continue
		}
		request, err := parseRequest(path, message)
		if err == nil && s.MayRespond != nil {
			err = s.MayRespond(request.replyTo.Addr())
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
		running.Go(func() {
			defer s.memory.Release(weight)
			s.respond(request, b)
			s.buffers.Put(b)
		})
		if err := acknowledge(conn, ""); err != nil {
			return err
		}
	}
}

// Ping checks that a Server at address reads requests. It sends an empty frame, which only this package's
// servers acknowledge.
func Ping(ctx context.Context, address string) error {
	conn, err := dial(ctx, address)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := conn.Write(make([]byte, 2+2+4)); err != nil {
		return err
	}
	_, err = readSized(nil, conn, 4, 0)
	return err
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
	send := func(b *callBuffers) {
		if err := r.send(b); err != nil {
			s.OnError(fmt.Errorf("respond to %s: %w", r.replyTo, err))
		}
	}
	var late *time.Timer
	if s.Timeout > 0 {
		late = time.AfterFunc(s.Timeout, func() { send(&callBuffers{data: s.Late}) })
	}
	b.data = s.Handle(b.data[:0], r)
	if late == nil || late.Stop() {
		send(b)
	}
}

// send delivers b.data as the response.
func (r Request) send(b *callBuffers) (err error) {
	if b.wire, err = r.appendResponse(b.wire[:0], b.data); err != nil {
		return err
	}
	conn, err := dial(context.Background(), r.replyTo.String())
	for attempt := 1; err != nil && attempt < dialAttempts; attempt++ {
		time.Sleep(retryDelay)
		conn, err = dial(context.Background(), r.replyTo.String())
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(ioTimeout))
	if _, err := conn.Write(b.wire); err != nil {
		return err
	}
	// The caller closes first. Otherwise TIME_WAIT would use up this host's ports.
	_, _ = io.CopyN(io.Discard, conn, maxHeader)
	return nil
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
