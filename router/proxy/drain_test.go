package proxy

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/routingtest"
)

const (
	drainProbeTimeout = 50 * time.Millisecond
	beyondStall       = 30 * drainProbeTimeout // twice Config.StallTimeout
)

// stoppingProxy is a proxy for one engine.
type stoppingProxy struct {
	url     string
	stop    func()
	stopped chan error
}

func startStoppingProxy(t *testing.T, engine *routingtest.Fake, drain time.Duration) stoppingProxy {
	index := routingtest.NewFake(t)
	index.Reply("/query", `{"instances":{}}`)
	index.List(worker("a", "default", engine.URL))
	cfg := Config{Config: routingtest.Config(index), Drain: drain, Linger: DefaultLinger}
	cfg.ProbeTimeout = drainProbeTimeout
	p, err := New(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	s := stoppingProxy{url: "http://" + l.Addr().String(), stop: stop, stopped: make(chan error, 1)}
	go func() { s.stopped <- p.Serve(ctx, l) }()
	return s
}

// repeat writes a chunk until that fails.
func repeat(w io.Writer, chunk string, pause time.Duration) {
	for deadline := time.Now().Add(routingtest.Timeout); time.Now().Before(deadline); time.Sleep(pause) {
		if _, err := io.WriteString(w, chunk); err != nil {
			return
		}
	}
}

func webSocket(frame string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		repeat(conn, frame, drainProbeTimeout)
	}
}

func TestDrainLastsWhileARequestAdvances(t *testing.T) {
	chat := routingtest.PostHead(chatPath, len(hello)) + hello
	pausedStream := func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}
	flood := func(w http.ResponseWriter, _ *http.Request) { repeat(w, strings.Repeat(" ", 64<<10), 0) }
	for name, c := range map[string]struct {
		request string
		engine  http.HandlerFunc
		drain   time.Duration
		waits   bool
	}{
		"no output yet":             {request: chat, engine: routingtest.Stall, waits: true},
		"paused stream":             {request: chat, engine: pausedStream, waits: true},
		"busy WebSocket":            {request: routingtest.Upgrade("websocket"), engine: webSocket("\x81\x02{}"), waits: true},
		"WebSocket with pings":      {request: routingtest.Upgrade("websocket"), engine: webSocket("\x89\x04ping")},
		"client that does not read": {request: chat, engine: flood},
		"short limit":               {request: chat, engine: routingtest.Stall, drain: time.Millisecond},
		"long limit":                {request: chat, engine: flood, drain: time.Hour, waits: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			engine := routingtest.NewEngine(t)
			path := strings.Fields(c.request)[1]
			engine.Handle(path, c.engine)
			p := startStoppingProxy(t, engine, c.drain)
			conn := routingtest.Dial(t, p.url, c.request) // before the proxy has read the worker list
			routingtest.Await(t, "1", func() string { return fmt.Sprint(engine.Count(path)) })
			p.stop()
			if c.waits {
				time.Sleep(beyondStall)
				if len(p.stopped) > 0 {
					t.Error("the proxy has cut the request")
				}
				conn.Close()
			}
			select {
			case err := <-p.stopped:
				if err != nil {
					t.Error(err)
				}
			case <-time.After(routingtest.Timeout / 2):
				t.Error("the proxy has not stopped")
			}
		})
	}
}

func TestAcceptedConnectionIsServedAfterTheSignal(t *testing.T) {
	p := startStoppingProxy(t, routingtest.NewEngine(t), 0)
	conn := routingtest.Dial(t, p.url, "")
	if _, _, err := routingtest.Send(t.Context(), p.url, "GET /health", ""); err != nil { // accepted after conn
		t.Fatal(err)
	}
	p.stop()
	time.Sleep(drainPoll)
	fmt.Fprint(conn, routingtest.PostHead(chatPath, len(hello))+hello)
	if text, err := io.ReadAll(conn); !strings.HasPrefix(string(text), "HTTP/1.1 200") {
		t.Errorf("got %q, %v", text, err)
	}
	<-p.stopped
}

func TestKeptConnectionServesOneRequestAfterTheSignal(t *testing.T) {
	p := startStoppingProxy(t, routingtest.NewEngine(t), 0)
	chat := routingtest.PostHead(chatPath, len(hello)) + hello
	conn := routingtest.Dial(t, p.url, chat)
	responses := bufio.NewReader(conn)
	for _, wantClose := range []bool{false, true} {
		res, err := http.ReadResponse(responses, nil)
		if err != nil || res.StatusCode != http.StatusOK || res.Close != wantClose {
			t.Fatalf("got %+v, %v", res, err)
		}
		_, _ = io.Copy(io.Discard, res.Body) // the next read fails too
		p.stop()
		time.Sleep(2 * drainPoll)
		fmt.Fprint(conn, chat)
	}
	<-p.stopped
}
