package pacedfleet

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Flags of a ZMTP frame.
const flagMore, flagLong, flagCommand = 1, 2, 4

const greetingSize = 64

// greeting announces ZMTP 3.1, as an engine's libzmq does, so that subscribers send heartbeats.
var greeting = "\xff\x00\x00\x00\x00\x00\x00\x00\x01\x7f\x03\x01NULL" + strings.Repeat("\x00", 48)

// handshake is that of a PUB socket.
var handshake = greeting + "\x04\x19\x05READY\x0bSocket-Type\x00\x00\x00\x03PUB"

// sockets owns the listeners and connections of a fleet, which end with ctx.
type sockets struct {
	ctx     context.Context
	cancel  func()
	host    string
	running sync.WaitGroup
	http    *http.Server
}

func newSockets(ctx context.Context) *sockets {
	s := &sockets{http: &http.Server{Handler: http.HandlerFunc(ServeEngine), ReadHeaderTimeout: time.Minute}}
	s.ctx, s.cancel = context.WithCancel(ctx)
	return s
}

func (s *sockets) close() {
	s.cancel()
	_ = s.http.Close() // its listeners are closed already
	s.running.Wait()
}

func (s *sockets) listen(serve func(net.Listener)) (address string, err error) {
	l, err := (&net.ListenConfig{KeepAlive: -1}).Listen(s.ctx, "tcp", net.JoinHostPort(s.host, "0"))
	if err != nil {
		return "", err
	}
	context.AfterFunc(s.ctx, func() { l.Close() })
	s.running.Go(func() { serve(l) })
	return net.JoinHostPort(s.host, strconv.Itoa(l.Addr().(*net.TCPAddr).Port)), nil // Addr turns 0.0.0.0 into ::
}

// engine starts an HTTP API and returns its URL.
func (s *sockets) engine() (string, error) {
	address, err := s.listen(func(l net.Listener) { _ = s.http.Serve(l) }) // returns when closed
	return "http://" + address, err
}

// Completion is the response of every worker to a completion request.
const Completion = `{"id":"cmpl-1","object":"text_completion","model":"` + Model + `","choices":[{"index":0,"text":"a","finish_reason":"length"}],"usage":{"completion_tokens":1}}`

// ServeEngine is the HTTP API of a worker.
func ServeEngine(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body) // the client reports a broken connection
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/health":
	case "/v1/models":
		_, _ = io.WriteString(w, `{"object":"list","data":[{"id":"`+Model+`","object":"model","owned_by":"vllm"}]}`)
	case "/v1/completions":
		_, _ = io.WriteString(w, Completion)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

// publisher is a PUB socket without a queue or a thread: a write blocks when the kernel's buffer is full.
type publisher struct {
	endpoint string

	mu    sync.Mutex
	conns []io.Writer // replaced, never modified
}

func (s *sockets) publisher() (p *publisher, err error) {
	p = &publisher{}
	p.endpoint, err = s.bind(p.serve)
	return p, err
}

// bind returns a new endpoint, and calls serve for each of its connections.
func (s *sockets) bind(serve func(io.Reader, io.Writer)) (endpoint string, err error) {
	address, err := s.listen(func(l net.Listener) {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			// A reset leaves no TIME_WAIT, which would use up the ports after a few fleets.
			_ = c.(*net.TCPConn).SetLinger(0)
			s.running.Go(func() {
				defer c.Close()
				defer context.AfterFunc(s.ctx, func() { c.Close() })()
				serve(c, c)
			})
		}
	})
	return "tcp://" + address, err
}

func (p *publisher) subscribers() []io.Writer {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.conns
}

func (p *publisher) setSubscribed(c io.Writer, subscribed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns = slices.DeleteFunc(slices.Clone(p.conns), func(other io.Writer) bool { return other == c })
	if subscribed {
		p.conns = append(p.conns, c)
	}
}

func (p *publisher) write(frames []byte) {
	for _, c := range p.subscribers() {
		_, _ = c.Write(frames) // a subscriber that has left misses the batch
	}
}

// serve handles subscriptions until the connection ends. Writes to w must be atomic.
func (p *publisher) serve(from io.Reader, w io.Writer) {
	defer p.setSubscribed(w, false)
	serveFrames(from, w, handshake, func(_ byte, body []byte) error {
		if bytes.HasPrefix(body, []byte("\x01")) || bytes.HasPrefix(body, []byte("\x09SUBSCRIBE")) { // of ZMTP 3.0 and 3.1
			p.setSubscribed(w, true)
		}
		return nil
	})
}

// serveFrames sends a handshake, responds to heartbeats, and passes all other frames to handle, until an error.
func serveFrames(from io.Reader, w io.Writer, handshake string, handle func(flags byte, body []byte) error) {
	r := bufio.NewReaderSize(from, 256)
	_, err := io.WriteString(w, handshake)
	if err == nil {
		_, err = r.Discard(greetingSize)
	}
	var frame [2 + 255]byte
	for err == nil {
		if _, err = io.ReadFull(r, frame[:2]); err != nil || frame[0]&flagLong != 0 { // a node's frames are short
			return
		}
		body := frame[2:][:frame[1]]
		if _, err = io.ReadFull(r, body); err != nil {
			return
		}
		const ping, ttlSize = "\x04PING", 2
		if text := string(body); strings.HasPrefix(text, ping) && len(text) >= len(ping)+ttlSize {
			_, err = w.Write(append([]byte{flagCommand, frame[1] - ttlSize}, "\x04PONG"+text[len(ping)+ttlSize:]...))
		} else {
			err = handle(frame[0], body)
		}
	}
}
