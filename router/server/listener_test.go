package server

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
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
