package routing_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/picker"
	"github.com/kvcluster/kvcluster/router/proxy"
	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// upload is a request body that arrives at a steady rate.
type upload struct {
	left, rate int // bytes, and bytes a second
	declared   bool
	start      time.Duration
	chunk      int // the bytes that a gateway gathers in one message; 0 = few
}

func (u *upload) Read(p []byte) (int, error) {
	if u.left == 0 {
		return 0, io.EOF
	}
	n := min(len(p), u.left, 32<<10)
	u.left -= n
	time.Sleep(time.Duration(n) * time.Second / time.Duration(u.rate))
	return n, nil
}

// uploader returns the response to an upload, or the text of an error.
type uploader func(upload) string

// serveInMemory returns a function that connects to the server.
func serveInMemory(t *testing.T, serve func(context.Context, net.Listener) error) func() (net.Conn, error) {
	l := bufconn.Listen(32 << 10)
	served := make(chan error)
	go func() { served <- serve(t.Context(), l) }()
	t.Cleanup(func() {
		if err := <-served; err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute) // for connections that linger
	})
	return l.Dial
}

func uploadToProxy(t *testing.T, cfg routing.Config, http2 bool) uploader {
	p := checked(proxy.New(proxy.Config{Config: cfg, Drain: time.Second}, slog.New(slog.DiscardHandler)))
	dial := serveInMemory(t, p.Serve)
	transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return dial() }}
	if http2 {
		transport.Protocols = new(http.Protocols)
		transport.Protocols.SetUnencryptedHTTP2(true)
		transport.MaxConnsPerHost = 1
	}
	t.Cleanup(transport.CloseIdleConnections)
	return func(u upload) string {
		req := checked(http.NewRequestWithContext(t.Context(), "POST", "http://proxy"+request.ChatPath, &u))
		if u.declared {
			req.ContentLength = int64(u.left)
		}
		res, err := transport.RoundTrip(req)
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		text, err := io.ReadAll(res.Body)
		return fmt.Sprint(string(text), err)
	}
}

// countedConn adds the bytes that it writes to a counter.
type countedConn struct {
	net.Conn
	written *atomic.Int64
}

func (c countedConn) Write(p []byte) (int, error) {
	c.written.Add(int64(len(p)))
	return c.Conn.Write(p)
}

// uploadToPicker counts the gateway's bytes in written.
func uploadToPicker(t *testing.T, core routing.Config, written *atomic.Int64) uploader {
	cfg := picker.Defaults("")
	cfg.Config = core
	s := checked(picker.New(cfg, slog.New(slog.DiscardHandler)))
	dial := serveInMemory(t, func(ctx context.Context, l net.Listener) error { return s.Serve(ctx, l, nil) })
	conn := checked(grpc.NewClient("passthrough:picker",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			conn, err := dial()
			return countedConn{conn, written}, err
		}),
	))
	t.Cleanup(func() { conn.Close() })
	return func(u upload) string {
		stream := checked(extprocv3.NewExternalProcessorClient(conn).Process(t.Context()))
		header := http.Header{}
		if u.declared {
			header.Set("Content-Length", fmt.Sprint(u.left))
		}
		headers := headerMessage(header, false, ":method", "POST", ":path", request.ChatPath)
		err := stream.Send(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestHeaders{RequestHeaders: headers}})
		for chunk := make([]byte, cmp.Or(u.chunk, 30<<10)); err == nil && u.left > 0; {
			n := checked(io.ReadFull(&u, chunk[:min(len(chunk), u.left)]))
			body := &extprocv3.HttpBody{Body: chunk[:n], EndOfStream: u.left == 0}
			err = stream.Send(&extprocv3.ProcessingRequest{Request: &extprocv3.ProcessingRequest_RequestBody{RequestBody: body}})
		}
		reply, err := stream.Recv()
		return fmt.Sprint(string(reply.GetImmediateResponse().GetBody()), err)
	}
}

// withoutIndex configures a front end that has no index, which it says once a body is whole.
func withoutIndex(t *testing.T, memory int) routing.Config {
	shared := http.DefaultTransport // the index's client copies it
	t.Cleanup(func() { http.DefaultTransport = shared })
	http.DefaultTransport = &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }}
	cfg := routing.Defaults("index")
	cfg.BodyMemory = memory
	return cfg
}

// wantAllRead sends the uploads to each front end in virtual time.
func wantAllRead(t *testing.T, memory int, uploads []upload) {
	cfg := withoutIndex(t, memory)
	for name, start := range map[string]func(*testing.T) uploader{
		"HTTP1":  func(t *testing.T) uploader { return uploadToProxy(t, cfg, false) },
		"HTTP2":  func(t *testing.T) uploader { return uploadToProxy(t, cfg, true) },
		"picker": func(t *testing.T) uploader { return uploadToPicker(t, cfg, new(atomic.Int64)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { sendAll(t, start(t), uploads) })
		})
	}
}

func sendAll(t *testing.T, send uploader, uploads []upload) {
	began := time.Now()
	failures := make(chan string, len(uploads))
	var clients sync.WaitGroup
	for _, u := range uploads {
		clients.Go(func() {
			time.Sleep(u.start)
			if text := send(u); !strings.Contains(text, "no_workers") {
				failures <- fmt.Sprintf("%+v: %s", u, text)
			}
		})
	}
	clients.Wait()
	t.Log("the uploads took", time.Since(began))
	if n := len(failures); n > 0 {
		t.Errorf("%d of %d failed, first %s", n, len(uploads), <-failures)
	}
}

// One HTTP/2 connection carries 250 uploads at once.
func TestBurstsOfUploadsAllPass(t *testing.T) {
	testtier.System.Require(t)
	for _, c := range []struct{ clients, size, rate int }{{250, 400 << 10, 640 << 10}, {32, 8 << 20, 4 << 20}} {
		for _, declared := range []bool{true, false} {
			t.Run(fmt.Sprint(c.clients, " declared ", declared), func(t *testing.T) {
				var uploads []upload
				for range c.clients {
					uploads = append(uploads, upload{left: c.size, rate: c.rate, declared: declared})
				}
				wantAllRead(t, routing.Defaults("").BodyMemory, uploads)
			})
		}
	}
}

func TestBurstsOfLongChunksAllPass(t *testing.T) {
	testtier.System.Require(t)
	for _, declared := range []bool{true, false} {
		t.Run(fmt.Sprint("declared ", declared), func(t *testing.T) {
			uploads := slices.Repeat([]upload{{left: 3 << 20, rate: 4 << 20, declared: declared, chunk: 1 << 20}}, 60)
			wantAllRead(t, routing.Defaults("").BodyMemory, uploads)
		})
	}
}

// The first upload takes 8 s, and leaves no memory for the second.
func TestWaitingChunkStaysWithTheGateway(t *testing.T) {
	const first, second = 32 << 20, 8 << 20
	cfg := withoutIndex(t, routing.MinBodyMemory)
	synctest.Test(t, func(t *testing.T) {
		var written, meanwhile atomic.Int64
		time.AfterFunc(6*time.Second, func() { meanwhile.Store(written.Load()) })
		sendAll(t, uploadToPicker(t, cfg, &written), []upload{
			{left: first, rate: first / 8, declared: true},
			{left: second, rate: second, declared: true, chunk: second, start: 4 * time.Second},
		})
		if beyondFirst := meanwhile.Load() - first/8*6; beyondFirst > 256<<10 {
			t.Errorf("the picker has taken %d bytes of a chunk that waits for memory", beyondFirst)
		}
	})
}

// Together the bodies exceed the memory.
func TestRandomUploadsNeverBlockEachOther(t *testing.T) {
	for seed := range testtier.Long.Size(1, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(uint64(seed), 1))
			var uploads []upload
			for i := range 90 {
				largest := []int{300 << 10, 1 << 20, 4 << 20}[i%3]
				size := 1 + random.IntN(largest)
				uploads = append(uploads, upload{
					left:     size,
					rate:     max(size*(2+random.IntN(8)), 512<<10),
					declared: random.IntN(3) == 0,
					start:    time.Duration(random.IntN(20)) * time.Millisecond,
				})
			}
			wantAllRead(t, routing.MinBodyMemory, uploads)
		})
	}
}
