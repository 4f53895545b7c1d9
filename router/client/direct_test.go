package client

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

func respondEmpty(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Accept-Post", api.PackedQuery)
	_, _ = io.WriteString(w, `{"instances":{}}`)
}

func packingClient(t *testing.T, urls string, opts Options) (query func(context.Context) error) {
	c, err := NewWithOptions(urls, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	c.packing[0].accepted.Store(true)
	return func(ctx context.Context) error {
		_, err := c.Query(ctx, Query{Model: "m", Hashes: make([]uint64, 5000)})
		return err
	}
}

func TestDirectQueriesShareAConnectionAndSurviveItsEnd(t *testing.T) {
	from := make(chan string, 1)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		from <- r.RemoteAddr + " " + r.URL.Path + " " + r.Header.Get("Authorization")
		respondEmpty(w, r)
	}))
	defer s.Close()
	query, seen := packingClient(t, s.URL+"/index", Options{Token: func() string { return "secret" }}), map[string]bool{}
	for i := range 6 {
		if i == 3 {
			s.CloseClientConnections()
		}
		if err := query(t.Context()); err != nil {
			t.Fatalf("query %d: %v", i, err)
		}
		got := <-from
		if seen[got] = true; !strings.HasSuffix(got, " /index/query_by_hash Bearer secret") || i < 3 && len(seen) > 1 {
			t.Errorf("query %d: %v", i, seen)
		}
	}
}

func TestDirectQueryHandlesOtherServers(t *testing.T) {
	target := node(t, respondEmpty)
	for name, h := range map[string]http.HandlerFunc{
		"redirect": func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, target, http.StatusTemporaryRedirect)
		},
		"hints":  func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(http.StatusEarlyHints); respondEmpty(w, r) },
		"chunks": func(w http.ResponseWriter, r *http.Request) { respondEmpty(w, r); w.(http.Flusher).Flush() },
		"closing": func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Connection", "close")
			respondEmpty(w, r)
		},
	} {
		query := packingClient(t, node(t, h), Options{Timeout: time.Minute})
		if err := errors.Join(query(t.Context()), query(t.Context())); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDirectQueryEndsWithItsTimeoutOrContext(t *testing.T) {
	var calls atomic.Int32
	hung := node(t, func(_ http.ResponseWriter, r *http.Request) {
		calls.Add(1)
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
	})
	if err := packingClient(t, hung, Options{Timeout: 20 * time.Millisecond})(t.Context()); !errors.Is(err, ErrNoServer) || calls.Load() > 1 {
		t.Errorf("after %d calls: %v", calls.Load(), err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	if err := packingClient(t, hung, Options{})(ctx); err != context.Canceled {
		t.Errorf("a cancelled query: %v", err)
	}
}

// A reset leaves no socket in TIME_WAIT.
func TestAbandonedConnectionsAreReset(t *testing.T) {
	for name, abandon := range map[string]func(url string) error{
		"a direct query times out": func(url string) error {
			return packingClient(t, url, Options{Timeout: time.Second})(t.Context())
		},
		"a request through net/http times out": func(url string) error {
			c := http.Client{Transport: newPool(url, Options{}, nil), Timeout: time.Second}
			_, err := c.Get(url)
			return err
		},
	} {
		ended := make(chan error, 1)
		hung := node(t, func(w http.ResponseWriter, _ *http.Request) {
			conn, _, err := http.NewResponseController(w).Hijack()
			if err == nil {
				defer conn.Close()
				_, err = io.Copy(io.Discard, conn)
			}
			ended <- err
		})
		if err := abandon(hung); err == nil {
			t.Fatalf("%s: it got a response", name)
		}
		select {
		case err := <-ended:
			if !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("%s: the connection ended with %v, want a reset", name, err)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%s: the connection is still open", name)
		}
	}
}

// A dial that times out closes its socket before the client has seen it.
func TestConnectionIsResetWithoutHelpAfterTheDial(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	dialed, err := newDialer(time.Time{}).Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	dialed.Close()
	_ = accepted.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.Copy(io.Discard, accepted); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the connection ended with %v, want a reset", err)
	}
}

func TestTokenAddsNoHeader(t *testing.T) {
	url := node(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Extra") == "" {
			respondEmpty(w, r)
		}
	})
	if err := packingClient(t, url, Options{Token: func() string { return "a\r\nExtra: b" }})(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestHandlerReplacesTheAddress(t *testing.T) {
	if err := packingClient(t, node(t, http.NotFound), Options{Handler: http.HandlerFunc(respondEmpty)})(t.Context()); err != nil {
		t.Error(err)
	}
}
