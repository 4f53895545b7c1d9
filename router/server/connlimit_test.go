package server

import (
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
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
	l := limitConnections(server.Listener, limit, slog.New(slog.DiscardHandler)).(*limitedListener)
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

func TestHasLeftSeesPastAnUnreadRequest(t *testing.T) {
	for request, wantLeft := range map[string]bool{"POST /query HTTP/1.1": true, "\x16\x03": true, "": true, "POST /register HTTP/1.1": false} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		if request != "" {
			l = limitConnections(l, 8, slog.New(slog.DiscardHandler))
		}
		defer l.Close()
		client, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, writeErr := client.Write([]byte(request))
		accepted, err := l.Accept()
		if err != nil || writeErr != nil {
			t.Fatal(err, writeErr)
		}
		defer accepted.Close()
		if clientHasLeft(accepted) {
			t.Error("a client that waits has left")
		}
		client.Close()
		if !wantLeft {
			time.Sleep(10 * time.Millisecond)
		}
		for deadline := time.Now().Add(time.Minute); clientHasLeft(accepted) != wantLeft; time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%q: want %t after the client has closed its connection", request, wantLeft)
			}
		}
	}
}
