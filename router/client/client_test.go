package client

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestCallAfterAnUnknownTokenGoesToTheNextNode(t *testing.T) {
	var addresses []string
	for _, status := range []int{http.StatusUnauthorized, http.StatusOK} {
		node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
		defer node.Close()
		addresses = append(addresses, node.URL)
	}
	c, err := New(addresses[0]+","+addresses[1], time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	for i, refused := range []bool{true, false, false} {
		if err := c.Post(t.Context(), "/register", struct{}{}, nil); (err != nil) != refused {
			t.Errorf("call %d: %v", i, err)
		}
	}
}

// A Service keeps each connection at one node.
func TestCallAfterAnUnknownTokenOpensANewConnection(t *testing.T) {
	var refused atomic.Value
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		refused.CompareAndSwap(nil, r.RemoteAddr)
		if refused.Load() == r.RemoteAddr {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer service.Close()
	c, err := New(service.URL, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	for i, wantRefusal := range []bool{true, false} {
		if err := c.Post(t.Context(), "/register", struct{}{}, nil); (err != nil) != wantRefusal {
			t.Errorf("call %d: %v", i, err)
		}
	}
}

// When a node does not respond, the client retries on the next one and stays there. A 404 is not retried.
func TestNextNode(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.63:0") // an address on which no other server takes the port
	if err != nil {
		t.Fatal(err)
	}
	gone := l.Addr().String()
	l.Close()
	requests := 0
	live := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests++
		if r.URL.Path == "/missing" {
			http.Error(w, `{"error":"no such thing"}`, http.StatusNotFound)
			return
		}
		_, _ = w.Write([]byte(`{"method":"` + r.Method + `"}`))
	}))
	defer live.Close()
	c, err := New(gone+","+live.URL, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	var out struct{ Method string }
	if err := c.Post(context.Background(), "/x", map[string]int{}, &out); err != nil || out.Method != "POST" {
		t.Fatalf("%v, %+v", err, out)
	}
	if c.Base() != live.URL {
		t.Errorf("stays at %s", c.Base())
	}
	if err := c.Get(context.Background(), "/missing", nil, nil); !errors.Is(err, ErrNotFound) || !strings.Contains(err.Error(), "no such thing") {
		t.Errorf("%v", err)
	}
	if requests != 2 {
		t.Errorf("asked %d times, want 2", requests)
	}
	unreachable, err := New(gone+", "+gone, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	if err := unreachable.Delete(context.Background(), "/x", nil); !errors.Is(err, ErrNoServer) {
		t.Errorf("%v", err)
	}
	if _, err := New("http://a, ::", time.Second); err == nil {
		t.Error("a broken second address was taken")
	}
}

// An address without a scheme and port gets the default port. A full URL is used as given.
func TestAddresses(t *testing.T) {
	for address, want := range map[string]string{
		"127.0.0.1": "http://127.0.0.1:8090", "n1:81": "http://n1:81", "[::1]": "http://[::1]:8090", "n1/prefix/": "http://n1:8090/prefix",
		"http://n1": "http://n1", "https://n1/": "https://n1",
	} {
		c, err := New(address, time.Second)
		if err != nil || c.Base() != want {
			t.Errorf("%s: %v, %v, want %s", address, c, err, want)
		}
	}
}

// The error gives the likely cause for a timeout, a closed connection and a refused connection.
func TestNoResponse(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, and they get no response
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	closing, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer closing.Close()
	go func() {
		for {
			c, err := closing.Accept()
			if err != nil {
				return
			}
			c.Close()
		}
	}()
	gone, err := net.Listen("tcp", "127.0.0.63:0")
	if err != nil {
		t.Fatal(err)
	}
	gone.Close()
	for address, want := range map[string]string{
		silent.Addr().String(): "within 50ms", closing.Addr().String(): "is that the HTTP address", gone.Addr().String(): "start one with",
	} {
		c, err := New(address, 50*time.Millisecond)
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Post(context.Background(), "/x", map[string]int{}, nil); !errors.Is(err, ErrNoServer) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

// A starting node counts as unavailable, so the client tries the next. If there is none, the error reports what
// the node is waiting for.
func TestStartingNode(t *testing.T) {
	starting := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Kvcluster-Starting", "true")
		_, _ = w.Write([]byte(`{"ready":false,"waiting_for":"two voters","node":"n2","waiting_seconds":90,"unreachable":["n1 (10.0.0.1:7947)"]}`))
	}))
	defer starting.Close()
	serving := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(`[]`)) }))
	defer serving.Close()
	c, err := New(starting.URL, time.Second)
	if err != nil {
		t.Fatal(err)
	}
	err = c.Get(context.Background(), "/status", nil, nil)
	if !errors.Is(err, ErrNoServer) {
		t.Fatalf("%v", err)
	}
	for _, want := range []string{"n2", "1m30s", "two voters", "n1 (10.0.0.1:7947)"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q does not say %q", err, want)
		}
	}
	if c, err = New(starting.URL+","+serving.URL, time.Second); err != nil {
		t.Fatal(err)
	}
	if err := c.Get(context.Background(), "/workers", nil, nil); err != nil {
		t.Error(err)
	}
}
