package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// firewall is a listener that can forget its connections.
type firewall struct {
	net.Listener
	resets   bool // a forgotten connection ends at its next request, instead of staying silent
	accepted atomic.Int32
	upTo     atomic.Int32 // the last forgotten connection
}

func (f *firewall) Accept() (net.Conn, error) {
	conn, err := f.Listener.Accept()
	return &trackedConn{Conn: conn, firewall: f, number: f.accepted.Add(1)}, err
}

func (f *firewall) forget() { f.upTo.Store(f.accepted.Load()) }

// timeoutAfterForget lets the first call on a forgotten connection fail soon. Later ones must succeed on a busy machine too.
func timeoutAfterForget(call int) time.Duration {
	if call == 0 {
		return time.Second
	}
	return 10 * time.Second
}

type trackedConn struct {
	net.Conn
	firewall *firewall
	number   int32
}

func (c *trackedConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if err != nil || c.number > c.firewall.upTo.Load() {
			return n, err
		}
		if c.firewall.resets {
			c.Close()
		}
	}
}

// behindFirewall starts a server for "http", "https" or "h2", and returns the options that trust it.
func behindFirewall(t *testing.T, protocol string, f *firewall, h http.HandlerFunc) (url string, opts Options) {
	s := httptest.NewUnstartedServer(h)
	f.Listener = s.Listener
	s.Listener = f
	s.EnableHTTP2 = protocol == "h2"
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	t.Cleanup(func() {
		s.CloseClientConnections()
		s.Close()
	})
	if protocol == "http" {
		s.Start()
		return s.URL, opts
	}
	s.StartTLS()
	opts.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
	opts.TLS.RootCAs.AddCert(s.Certificate())
	return s.URL, opts
}

func TestADeadConnectionCondemnsItsPool(t *testing.T) {
	for name, c := range map[string]struct {
		protocol string
		resets   bool
	}{
		"plain": {protocol: "http"},
		"TLS":   {protocol: "https"},
		"reset": {protocol: "https", resets: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const pooled = 43
			var arrived atomic.Int32
			all := make(chan struct{})
			f := &firewall{resets: c.resets}
			url, opts := behindFirewall(t, c.protocol, f, func(w http.ResponseWriter, r *http.Request) {
				if arrived.Add(1) == pooled {
					close(all)
				}
				select {
				case <-all:
				case <-time.After(time.Minute):
				}
				respondEmpty(w, r)
			})
			query := packingClient(t, url, opts)
			var fill sync.WaitGroup
			for range pooled {
				fill.Go(func() { _ = query(t.Context()) })
			}
			fill.Wait()

			f.forget()
			for i := range 3 {
				ctx, cancel := context.WithTimeout(t.Context(), timeoutAfterForget(i))
				err := query(ctx)
				cancel()
				if (err == nil) != (i > 0) {
					t.Fatalf("query %d: %v", i, err)
				}
			}
		})
	}
}

// A call without a timeout keeps the HTTP/2 connection busy, so closing idle connections would not do.
func TestWorkerListOutlivesAGatewaysConnection(t *testing.T) {
	t.Parallel()
	f := &firewall{}
	waiting := make(chan struct{})
	url, opts := behindFirewall(t, "h2", f, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/dump" {
			close(waiting)
			<-r.Context().Done()
		}
		if r.ProtoMajor == 2 {
			_, _ = io.WriteString(w, "[]")
		}
	})
	c, _ := NewWithOptions(url, opts)
	defer c.Close()
	ended := make(chan error, 1)
	go func() { ended <- c.Get(t.Context(), "/dump", nil, nil) }()
	<-waiting

	f.forget()
	for i := range 2 {
		ctx, cancel := context.WithTimeout(t.Context(), timeoutAfterForget(i))
		_, err := c.RoutingWorkers(ctx, "", nil)
		cancel()
		if (err == nil) != (i > 0) {
			t.Fatalf("poll %d: %v", i, err)
		}
	}
	select {
	case <-ended:
	case <-time.After(45 * time.Second):
		t.Error("a call still waits on the dead connection")
	}
}

func TestACanceledCallKeepsThePool(t *testing.T) {
	f := &firewall{}
	ctx, cancel := context.WithCancel(t.Context())
	url, opts := behindFirewall(t, "h2", f, func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/dump" {
			cancel()
			<-r.Context().Done()
		}
	})
	c, _ := NewWithOptions(url, opts)
	defer c.Close()
	if err := c.Get(ctx, "/dump", nil, nil); err != context.Canceled {
		t.Fatal(err)
	}
	if err := c.Get(t.Context(), "/health", nil, nil); err != nil || f.accepted.Load() != 1 {
		t.Errorf("%d connections, error %v", f.accepted.Load(), err)
	}
}
