package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing"
	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

func uploadHead(length int) string { return routingtest.PostHead(chatPath, length) }

func TestStalledUploadsDoNotStopOtherClients(t *testing.T) {
	r := newRig(t, func(c *Config) { c.BodyMemory = routing.MinBodyMemory })
	for i := range 27 {
		r.dial(uploadHead([]int{24 << 20, 1 << 20}[min(i/3, 1)]) + "{")
	}
	r.await("/metrics", "kvcluster_proxy_body_bytes 27\n")
	r.chat(hello, "200 b/1 cache")

	stalled := r.dial(uploadHead(24<<20) + strings.Repeat(" ", 24<<20-2))
	r.await("/metrics", "kvcluster_proxy_body_bytes 2.5165") // 24 MiB
	if res, text := r.request("POST "+chatPath, hello+strings.Repeat(" ", 13<<20)); res.StatusCode != http.StatusOK {
		t.Errorf("beside a stalled upload: %s", text)
	}
	_, _ = io.WriteString(stalled, " ") // fails if the idle timeout came first
	if res := r.readResponse(stalled); res.StatusCode != http.StatusRequestTimeout {
		t.Errorf("the stalled upload: status %d", res.StatusCode)
	}
	routingtest.Await(t, "refused a request: body_timeout", r.log.String)
}

func TestRefusalsBeforeAHandlerAreCounted(t *testing.T) {
	r := newRig(t)
	for reason, c := range map[string]struct {
		text   string
		status int
	}{
		"headers_too_large": {"GET /health HTTP/1.1\r\nHost: proxy\r\nX: " + strings.Repeat("x", routing.MaxHeaders+8<<10), http.StatusRequestHeaderFieldsTooLarge},
		"malformed_request": {"this is not HTTP\r\n\r\n", http.StatusBadRequest},
	} {
		conn := r.dial("GET /health HTTP/1.1\r\nHost: proxy\r\n\r\n")
		r.readResponse(conn)
		_, _ = io.WriteString(conn, c.text) // the response shows a failure
		for _, from := range []io.Reader{conn, r.dial(c.text)} {
			if res := r.readResponse(from); res.StatusCode != c.status {
				t.Errorf("%s: status %d", reason, res.StatusCode)
			}
		}
		r.awaitRefusals(reason, 2)
	}
	r.b.Fail(chatPath, http.StatusBadRequest) // an engine's error is no refusal
	r.chat(hello, "400 / ")
	r.awaitRefusals("malformed_request", 2)
}

func TestSlowHeadersAreCountedButIdleConnectionsAreNot(t *testing.T) {
	r := newRig(t)
	for _, sent := range []string{"", "POST /v1/comp"} {
		client, server := net.Pipe()
		conn := &meteredConn{Conn: server, front: r.proxy.front, inHeaders: true}
		go func() {
			_, _ = io.WriteString(client, sent) // the pipe is open
			_ = server.SetReadDeadline(time.Now())
		}()
		if _, err := io.ReadAll(conn); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal(err)
		}
	}
	r.awaitRefusals("header_timeout", 1)
}

// The proxy wraps each connection, and drains upgraded ones itself.
func TestWebSocketOverTLSOutlastsTheStartOfAShutdown(t *testing.T) {
	r := newKeyedRig(t)
	p, err := New(Config{Config: routingtest.Config(r.index), Drain: routingtest.Timeout}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	certified := httptest.NewTLSServer(nil)
	plain := httptest.NewUnstartedServer(nil).Listener
	defer certified.Close()
	ctx, shutDown := context.WithCancel(t.Context())
	defer shutDown()
	served := make(chan error, 1)
	go func() { served <- p.Serve(ctx, tls.NewListener(plain, certified.TLS)) }()
	routingtest.Await(t, "true", func() string { return fmt.Sprint(p.core.Started()) })

	conn := tls.Client(routingtest.Dial(t, plain.Addr().String(), ""), &tls.Config{InsecureSkipVerify: true})
	fmt.Fprint(conn, routingtest.Upgrade("websocket"))
	status := r.readResponse(conn).StatusCode
	shutDown()
	time.Sleep(100 * time.Millisecond)
	fmt.Fprintln(conn, "frame")
	if line, err := bufio.NewReader(conn).ReadString('\n'); status != http.StatusSwitchingProtocols || line != "frame\n" || len(served) > 0 {
		t.Errorf("status %d, then %q, %v; %d servers have stopped", status, line, err, len(served))
	}
	_, a := r.a.Last("/v1/realtime")
	_, b := r.b.Last("/v1/realtime")
	if scheme := a.Get("X-Forwarded-Proto") + b.Get("X-Forwarded-Proto"); scheme != "https" {
		t.Errorf("X-Forwarded-Proto: %q", scheme)
	}
	conn.Close()
	if err := <-served; err != nil {
		t.Error(err)
	}
}

func TestLargeHeadersShareABound(t *testing.T) {
	r := newRig(t)
	large := strings.Repeat("x", routing.MaxHeaders-1<<10)
	hold := func() (func(), bool) {
		release, refusal := r.proxy.front.HoldHeaders(routing.FreeHeaders + r.proxy.cfg.BodyMemory/4)
		return release, refusal == nil
	}
	awaitFree := func(want bool) {
		t.Helper()
		routingtest.Await(t, fmt.Sprint(want), func() string {
			release, free := hold()
			if free {
				release()
			}
			return fmt.Sprint(free)
		})
	}
	unfinished := r.dial("POST " + chatPath + " HTTP/1.1\r\nX: " + large)
	awaitFree(false)
	unfinished.Close()
	awaitFree(true)

	r.b.Handle(chatPath, openStream)
	open := r.dial(strings.Replace(uploadHead(len(hello)), "Host:", "X: "+large+"\r\nHost:", 1) + hello)
	if res := r.readResponse(open); res.StatusCode != http.StatusOK {
		t.Errorf("with large headers: status %d", res.StatusCode)
	}
	awaitFree(false)
	open.Close()
	awaitFree(true)

	release, _ := hold()
	defer release()
	if res, text := r.request("POST "+completionsPath, hello); res.StatusCode != http.StatusOK {
		t.Errorf("small headers while the memory for large ones is exhausted: %s", text)
	}
}
