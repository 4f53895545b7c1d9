package server

import (
	"errors"
	"io"
	"net"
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
