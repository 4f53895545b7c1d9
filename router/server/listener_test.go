package server

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// fakePort is a listener whose connections and errors the test supplies.
type fakePort struct {
	net.Listener
	results chan func() (net.Conn, error)
}

type numberedConn struct {
	net.Conn
	number int
	closed bool
	leaves time.Time // zero = never
}

func (c *numberedConn) Close() error {
	c.closed = true
	return nil
}

func (p fakePort) Accept() (net.Conn, error) {
	if result, ok := <-p.results; ok {
		return result()
	}
	return nil, net.ErrClosed
}

func (p fakePort) Close() error {
	close(p.results)
	return nil
}

func (p fakePort) connect(number int) *numberedConn {
	c := &numberedConn{number: number}
	p.results <- func() (net.Conn, error) { return c, nil }
	synctest.Wait()
	return c
}

func listenQueued(giveWay func()) (fakePort, net.Listener) {
	p := fakePort{results: make(chan func() (net.Conn, error))}
	hasLeft := func(c net.Conn) bool {
		leaves := c.(*numberedConn).leaves
		return !leaves.IsZero() && time.Now().After(leaves)
	}
	return p, queueConnections(p, queueConfig{PerTurn: func() int { return 3 }, GiveWay: giveWay, HasLeft: hasLeft})
}

func acceptQueued(t *testing.T, l net.Listener) int {
	t.Helper()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return c.(*numberedConn).number
}

func TestNewestConnectionsComeFirstWithPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 0
		var order []int
		p, l := listenQueued(func() { order = append(order, pause) })
		defer l.Close()
		for _, arrivals := range [][]int{{1, 2, 3, 4, 5, 6}, nil, {7}, nil, nil, nil, nil} {
			for _, number := range arrivals {
				p.connect(number)
			}
			number := acceptQueued(t, l)
			order = append(order, number)
		}
		if want := []int{1, 6, 7, pause, 2, 5, 4, pause, 3}; !slices.Equal(order, want) {
			t.Errorf("the order is %v, want %v", order, want)
		}
	})
}

// Ten times as many clients connect as the server takes, and each leaves after 250 ms.
func TestProbeOutwaitsAStorm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, probe = 250 * time.Millisecond, -1
		p, l := listenQueued(func() {})
		defer l.Close()
		var storm []*numberedConn
		var probed time.Time
		for i := range 2000 {
			time.Sleep(time.Millisecond)
			storm = append(storm, p.connect(i))
			storm[i].leaves = time.Now().Add(timeout)
			if i == 1000 {
				p.connect(probe)
				probed = time.Now()
			}
			if i%10 != 0 {
				continue
			}
			switch number := acceptQueued(t, l); {
			case number == probe && time.Since(probed) < 2*timeout && storm[503].closed:
				return
			case number == probe || storm[number].closed || time.Now().After(storm[number].leaves):
				t.Fatalf("connection %d was served after %d ms", number, i)
			}
		}
		t.Error("the probe was never served")
	})
}

func TestServerGetsEveryConnectionThatPrecededClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := listenQueued(func() {})
		served := p.connect(1)
		served.leaves = time.Now().Add(-time.Second) // without a storm, it may only have finished sending
		waiting := p.connect(2)
		acceptQueued(t, l)
		l.Close()
		if acceptQueued(t, l) != waiting.number || waiting.closed || served.closed {
			t.Errorf("closed with the listener: the one that waits %v, the server's %v", waiting.closed, served.closed)
		}
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close: %v", err)
		}
	})
}

func TestServerSeesAnErrorAndCanGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := listenQueued(func() {})
		defer l.Close()
		p.results <- func() (net.Conn, error) { return nil, io.ErrNoProgress }
		if _, err := l.Accept(); err != io.ErrNoProgress {
			t.Errorf("Accept returned %v", err)
		}
		go p.connect(1)
		if number := acceptQueued(t, l); number != 1 {
			t.Errorf("accepted connection %d", number)
		}
	})
}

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
