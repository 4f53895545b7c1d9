package connqueue

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/server/internal/gate"
)

// fakePort has the connections and errors that the test supplies.
type fakePort struct {
	port
	results chan func() (socket, error)
}

func (p fakePort) Next(wait bool) (socket, error) {
	if !wait && len(p.results) == 0 {
		select {
		case _, open := <-p.results:
			if !open {
				return nil, net.ErrClosed
			}
			panic("the test connects during Next")
		default:
			return nil, nil
		}
	}
	if result, open := <-p.results; open {
		return result()
	}
	return nil, net.ErrClosed
}

func (p fakePort) Close() error {
	close(p.results)
	return nil
}

// client implements socket.
type client struct {
	number  int
	request request
	leaves  time.Time // zero = never

	closed, refused bool
}

// openedClient is the net.Conn of a client.
type openedClient struct {
	net.Conn
	*client
}

func (openedClient) Close() error { return nil }

func (c *client) Peek() request           { return c.request }
func (c *client) ClientHasClosed() bool   { return !c.leaves.IsZero() && time.Now().After(c.leaves) }
func (c *client) Open() (net.Conn, error) { return openedClient{client: c}, nil }
func (c *client) Refuse([]byte)           { c.refused = true }
func (c *client) Close()                  { c.closed = true }

// server has one core in virtual time. Its test's goroutine connects the clients, and accepts them.
type server struct {
	*queue
	t    *testing.T
	port fakePort
	gate *gate.QueryGate
}

func withServer(t *testing.T, test func(*testing.T, *server)) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{t: t, port: fakePort{results: make(chan func() (socket, error), maxWaiting)}}
		s.gate = gate.New(gate.Config{MaxWait: time.Second, Cores: func() int { return 1 }, GiveWay: func() {}})
		s.queue = &queue{port: s.port, cfg: Config{
			PerTurn: func() int { return 3 },
			Free:    func() int { return maxWaiting },
			GiveWay: func() {},
			Gate:    func() *gate.QueryGate { return s.gate },
		}}
		test(t, s)
	})
}

func (s *server) connect(c client) *client {
	s.port.results <- func() (socket, error) { return &c, nil }
	return &c
}

func (s *server) accept() *client {
	s.t.Helper()
	conn, err := s.Accept()
	if err != nil {
		s.t.Fatal(err)
	}
	return conn.(openedClient).client
}

// turn returns the clients that one call of choose selects.
func (s *server) turn() (chosen []*client) {
	if err := s.choose(); err != nil {
		s.t.Fatal(err)
	}
	for len(s.chosen) > 0 {
		chosen = append(chosen, s.accept())
	}
	return chosen
}

func TestNewestConnectionsComeFirstWithPauses(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		const pause = 0
		var order []int
		s.cfg.GiveWay = func() { order = append(order, pause) }
		for _, arrivals := range [][]int{{1, 2, 3, 4, 5, 6}, nil, {7}, nil, nil, nil, nil} {
			for _, number := range arrivals {
				s.connect(client{number: number})
			}
			number := s.accept().number
			order = append(order, number)
		}
		if want := []int{1, 6, 7, pause, 2, 5, 4, pause, 3}; !slices.Equal(order, want) {
			t.Errorf("the order is %v, want %v", order, want)
		}
	})
}

// Ten times as many clients connect as the server takes, and each leaves after 250 ms. With TLS, all look alike.
func TestProbeOutwaitsAStorm(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		const timeout, probe = 250 * time.Millisecond, -1
		var storm []*client
		var probed time.Time
		for i := range 2000 {
			time.Sleep(time.Millisecond)
			storm = append(storm, s.connect(client{number: i, request: encrypted, leaves: time.Now().Add(timeout)}))
			if i == 1000 {
				s.connect(client{number: probe, request: encrypted})
				probed = time.Now()
			}
			if i%10 != 0 {
				continue
			}
			switch c := s.accept(); {
			case c.number == probe && time.Since(probed) < 2*timeout && storm[503].closed:
				return
			case c.number == probe || c.closed || c.ClientHasClosed():
				t.Fatalf("connection %d was served after %d ms", c.number, i)
			}
		}
		t.Error("the probe was never served")
	})
}

func TestServerGetsEveryConnectionThatPrecededClose(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		served := s.connect(client{leaves: time.Now().Add(-time.Second)}) // without a storm, it may only have finished sending
		waiting := s.connect(client{})
		s.accept()
		s.Close()
		if s.accept() != waiting || waiting.closed || served.closed {
			t.Errorf("closed with the listener: the one that waits %v, the server's %v", waiting.closed, served.closed)
		}
		if _, err := s.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Accept after Close: %v", err)
		}
	})
}

func TestServerSeesAnErrorAndCanGoOn(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		s.port.results <- func() (socket, error) { return nil, io.ErrNoProgress }
		if _, err := s.Accept(); err != io.ErrNoProgress {
			t.Errorf("Accept returned %v", err)
		}
		if c := s.connect(client{}); s.accept() != c {
			t.Error("another connection was accepted")
		}
	})
}

// The connections that wait may hold the very descriptors that the port lacks.
func TestLackOfDescriptorsHoldsUpNoWaitingConnection(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		waiting := s.connect(client{})
		s.port.results <- func() (socket, error) { return nil, syscall.EMFILE }
		if s.accept() != waiting {
			t.Error("another connection was accepted")
		}
	})
}

// fillGate makes the gate ration connections, and fills its queue of the clients that state no timeout.
func (s *server) fillGate() (release func()) {
	for !s.gate.Ration().Applies {
		s.gate.TurnedAway(false)
	}
	released := make(chan struct{})
	var queries sync.WaitGroup
	for s.gate.Ration().Unstated > 0 {
		queries.Go(func() {
			ticket, _ := s.gate.Enter(s.t.Context(), 0, 0)
			<-released
			ticket.Leave()
		})
		synctest.Wait()
	}
	return func() {
		close(released)
		queries.Wait()
	}
}

func TestRationHoldsBackOnlyQueriesThatTheGateCannotServe(t *testing.T) {
	for name, c := range map[string]struct {
		request     request
		wantWait    time.Duration
		wantRefused bool
	}{
		"a probe":                        {otherRequest, 0, false},
		"a router, whose queue is empty": {statedQuery, 0, false},
		"a patient client":               {unstatedQuery, maxHold, true},
		"a probe over TLS":               {encrypted, maxHold, false},
		"a client that is silent":        {nothingYet, maxHold, false},
	} {
		withServer(t, func(t *testing.T, s *server) {
			defer s.fillGate()()
			began := time.Now()
			tested := s.connect(client{request: c.request})
			for opened := false; !opened && !tested.refused && time.Since(began) < 2*maxHold; {
				for range 5 {
					s.connect(client{request: unstatedQuery, leaves: time.Now().Add(time.Millisecond)})
				}
				chosen := s.turn()
				opened = slices.Contains(chosen, tested)
				if slices.ContainsFunc(chosen, func(other *client) bool { return other != tested }) {
					t.Fatalf("%s: the server gets a query of the storm", name)
				}
				time.Sleep(time.Millisecond)
			}
			waited := time.Since(began)
			if tested.refused != c.wantRefused || tested.closed || waited < c.wantWait || waited > c.wantWait+4*rationPoll {
				t.Errorf("%s: %+v after %v", name, tested, waited)
			}
		})
	}
}

func TestRationTakesTheNewestQueries(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		s.fillGate()()
		places := s.gate.Ration().Unstated
		var storm []*client
		for range 5 * places {
			storm = append(storm, s.connect(client{request: unstatedQuery}))
		}
		slices.Reverse(storm)
		if got := s.turn(); !slices.Equal(got, storm[:places]) {
			t.Errorf("the server gets %d connections, want the newest %d", len(got), places)
		}
	})
}

// The storm would otherwise use up the descriptors, and a probe would wait behind it in the kernel.
func TestRationedQueriesLeaveDescriptorsToNewConnections(t *testing.T) {
	withServer(t, func(t *testing.T, s *server) {
		const free = 20
		s.cfg.Free = func() int { return free }
		defer s.fillGate()()
		for range 10 * free {
			s.connect(client{request: unstatedQuery})
		}
		probe := s.connect(client{request: otherRequest})
		began := time.Now()
		for !slices.Contains(s.turn(), probe) {
			if len(s.waiting) > free || time.Since(began) >= maxHold {
				t.Fatalf("%d connections wait after %v", len(s.waiting), time.Since(began))
			}
		}
	})
}
