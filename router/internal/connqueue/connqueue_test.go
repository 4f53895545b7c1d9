package connqueue

import (
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// port is a listener whose connections and errors the test supplies.
type port struct {
	net.Listener
	results chan func() (net.Conn, error)
}

type numbered struct {
	net.Conn
	number int
	closed bool
}

func (c *numbered) Close() error {
	c.closed = true
	return nil
}

func (p port) Accept() (net.Conn, error) {
	if result, ok := <-p.results; ok {
		return result()
	}
	return nil, net.ErrClosed
}

func (p port) Close() error {
	close(p.results)
	return nil
}

func (p port) connect(number int) *numbered {
	c := &numbered{number: number}
	p.results <- func() (net.Conn, error) { return c, nil }
	synctest.Wait()
	return c
}

func listen(giveWay func()) (port, net.Listener) {
	p := port{results: make(chan func() (net.Conn, error))}
	return p, New(p, Config{PerTurn: 2, MaxWait: time.Second, GiveWay: giveWay})
}

func accept(t *testing.T, l net.Listener) int {
	t.Helper()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	return c.(*numbered).number
}

func TestNewestConnectionsComeFirstWithPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 0
		var order []int
		p, l := listen(func() { order = append(order, pause) })
		defer l.Close()
		for _, arrivals := range [][]int{{1, 2, 3, 4}, nil, {5}, nil, nil} {
			for _, number := range arrivals {
				p.connect(number)
			}
			number := accept(t, l)
			order = append(order, number)
		}
		if want := []int{4, 3, pause, 5, 2, pause, 1}; !slices.Equal(order, want) {
			t.Errorf("the order is %v, want %v", order, want)
		}
	})
}

func TestNoConnectionWaitsWithoutBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := listen(func() {})
		passed := p.connect(1)
		time.Sleep(time.Second)
		waiting := p.connect(2)
		if passed.closed {
			t.Error("a connection was closed within its time")
		}
		time.Sleep(time.Millisecond)
		served := p.connect(3)
		if !passed.closed || waiting.closed {
			t.Errorf("closed after the first one's time: the first %v, the second %v", passed.closed, waiting.closed)
		}
		accept(t, l)
		l.Close()
		if !waiting.closed || served.closed {
			t.Errorf("closed with the listener: the one that waits %v, the server's %v", waiting.closed, served.closed)
		}
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close: %v", err)
		}
	})
}

func TestServerSeesAnErrorAndCanGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, l := listen(func() {})
		defer l.Close()
		p.results <- func() (net.Conn, error) { return nil, io.ErrNoProgress }
		if _, err := l.Accept(); err != io.ErrNoProgress {
			t.Errorf("Accept returned %v", err)
		}
		go p.connect(1)
		if number := accept(t, l); number != 1 {
			t.Errorf("accepted connection %d", number)
		}
	})
}
