package server

import (
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"
)

func TestIdleConnectionsMakeWay(t *testing.T) {
	const limit = 8
	running, release := make(chan struct{}), make(chan struct{})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			close(running)
			<-release
		}
	}))
	l := limitConnections(server.Listener, limit, slog.New(slog.DiscardHandler))
	server.Listener, server.Config.ConnState = l, trackIdleness
	server.StartTLS()
	defer server.Close()
	get := func(path string) error {
		response, err := server.Client().Get(server.URL + path)
		if err == nil {
			response.Body.Close()
		}
		return err
	}
	slow := make(chan error)
	go func() { slow <- get("/slow") }()
	<-running
	for range 3 * limit {
		leaked, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer leaked.Close()
	}
	if err := get("/"); err != nil {
		t.Errorf("a request after the leak: %v", err)
	}
	l.mu.Lock()
	if len(l.open) > limit {
		t.Errorf("%d connections are open", len(l.open))
	}
	l.mu.Unlock()
	close(release)
	if err := <-slow; err != nil {
		t.Errorf("the request that was running: %v", err)
	}
}

// No finalizer closes a descriptor in the queue, so its client would wait for as long as the process runs.
func TestCloseEndsTheConnectionsThatWait(t *testing.T) {
	port, err := listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{log: slog.New(slog.DiscardHandler)}
	s.gate.Store(newGate(Config{}))
	l, err := s.queueConnections(port)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	clients := make([]net.Conn, 4)
	for i := range clients {
		if clients[i], err = net.Dial("tcp", l.Addr().String()); err != nil {
			t.Fatal(err)
		}
		defer clients[i].Close()
	}
	first, err := l.Accept() // the others move from the kernel's queue to ours
	if err != nil {
		t.Fatal(err)
	}
	first.Close()
	l.Close()
	if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Fatalf("Accept after Close: %v", err)
	}
	for i, client := range clients {
		_ = client.SetReadDeadline(time.Now().Add(deadline))
		if _, err := client.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("client %d still waits", i)
		}
	}
}
