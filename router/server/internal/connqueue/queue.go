// Package connqueue orders the new connections of the HTTP server, so that a storm of them ends.
//
// Clients close a connection after a timeout, and open another. After one stall of a full node, all of them do.
// If the server takes these connections as they come, their goroutines fill the scheduler, and each request is as late
// as the one that it repeats. The server therefore gets a few in each turn, the newest first. Those clients are served
// in time and keep their connections, so the storm subsides. Each turn begins with the oldest client that is still
// there, so a client that outwaits the others is served too.
//
// Clients that repeat refused queries keep a storm going. The gate then rations the connections: the server gets only
// as many with a query as it can serve. The others wait here as bare descriptors, until their clients leave or they
// are refused. That costs a fraction of a refusal by net/http. Any other request, such as a probe, goes first.
//
// The kernel's queue could drop the excess for nothing, but it would drop the probes too.
package connqueue

import (
	"errors"
	"net"
	"slices"
	"time"

	"github.com/kvcluster/kvcluster/router/server/internal/gate"
)

const (
	// maxWaiting is as long as the kernel's queue usually is.
	maxWaiting = 4096
	// maxHold is how long a ration keeps a query waiting. Routers have left by then, and a probe has not.
	maxHold = 2 * gate.RouterTimeout
	// rationPoll is the delay after a turn in which the ration allowed no connection.
	rationPoll = 2 * time.Millisecond
	// reachTurns times Config.PerTurn is how many connections a rationed turn visits at each end of the queue. More work
	// would make the queries late that the turn has chosen.
	reachTurns = 4
)

// Config is the configuration of a queue. All fields are required.
type Config struct {
	PerTurn func() int // the connections that Accept returns between two calls of GiveWay
	Free    func() int // the file descriptors that the queue may use
	GiveWay func()     // returns once the process's other work has had its turn
	Gate    func() *gate.QueryGate
	Refusal []byte // the whole HTTP response to a query that has waited for too long
}

// port is a listening socket.
type port interface {
	// Next returns a connection. Unless it may wait, it returns nil if there is none.
	Next(wait bool) (socket, error)
	Close() error
	Addr() net.Addr
}

// socket is a connection that the server does not know yet. Open, Refuse and Close each end its use.
type socket interface {
	Peek() request
	ClientHasClosed() bool
	Open() (net.Conn, error)
	Refuse(response []byte)
	Close()
}

// arrival is a socket that waits.
type arrival struct {
	socket
	at      time.Time
	request request // as of the latest Peek
}

func (a *arrival) peek() request {
	if a.request == nothingYet {
		a.request = a.Peek()
	}
	return a.request
}

// hasLeft reports whether the client can expect nothing of the connection. One that has closed only its sending side
// looks the same, and net/http serves all its requests except queries, which it cancels.
func (a *arrival) hasLeft() bool { return a.ClientHasClosed() && a.peek() != otherRequest }

// queue implements net.Listener. Its fields belong to the caller of Accept.
type queue struct {
	port
	cfg Config

	waiting []arrival // the oldest first
	chosen  []socket  // what Accept returns next
	inTurn  int       // the connections chosen since the latest GiveWay
}

// New takes over a listener, and closes it on failure. One goroutine must call Accept until the result is closed, as
// http.Server does.
func New(l *net.TCPListener, cfg Config) (net.Listener, error) {
	p, err := takeOver(l)
	if err != nil {
		return nil, err
	}
	return &queue{port: p, cfg: cfg}, nil
}

// Accept implements net.Listener. It still returns the connections that were waiting at Close.
func (q *queue) Accept() (net.Conn, error) {
	for {
		for len(q.chosen) == 0 {
			if err := q.choose(); err != nil {
				return nil, err
			}
		}
		next := q.chosen[0]
		q.chosen = q.chosen[1:]
		if conn, err := next.Open(); err == nil { // the failure of one connection must not end the server
			return conn, nil
		}
	}
}

// choose takes the kernel's connections, and selects those that the server gets next. There may be none.
func (q *queue) choose() error {
	perTurn := q.cfg.PerTurn()
	if q.inTurn >= perTurn {
		q.cfg.GiveWay()
		q.inTurn = 0
	}
	known := len(q.waiting)
	err := q.collect()
	arrived := len(q.waiting) - known
	if err != nil && len(q.waiting) == 0 { // those that wait may hold the descriptors that the port lacks
		return err // the server decides whether to go on
	}
	ration := q.cfg.Gate().Ration()
	if !ration.Applies || errors.Is(err, net.ErrClosed) {
		q.chooseOne(perTurn)
		return nil
	}
	reach := reachTurns * perTurn
	ended := q.expire(reach)
	q.chooseNewest(arrived+reach, ration, perTurn)
	if ended >= reach || len(q.chosen) > 0 {
		q.inTurn = perTurn // the chosen queries must reach the gate before the next ration is read
	} else {
		time.Sleep(rationPoll)
	}
	return nil
}

// capacity returns how many connections may wait.
func (q *queue) capacity() int { return max(1, min(q.cfg.Free(), maxWaiting)) }

// collect empties the kernel's queue, which is first in, first out. It blocks only while no connection waits.
func (q *queue) collect() error {
	for capacity := q.capacity(); len(q.waiting) < capacity; {
		s, err := q.Next(len(q.waiting) == 0)
		if s == nil {
			return err
		}
		q.waiting = append(q.waiting, arrival{socket: s, at: time.Now()})
	}
	return nil
}

// chooseOne takes the oldest connection at the start of a turn, and otherwise the newest.
func (q *queue) chooseOne(perTurn int) {
	for len(q.chosen) == 0 && len(q.waiting) > 0 {
		var a arrival
		if last := len(q.waiting) - 1; q.inTurn > 0 {
			a = q.waiting[last]
			q.waiting = q.waiting[:last]
		} else {
			a = q.waiting[0]
			q.waiting = q.waiting[1:]
		}
		if len(q.waiting) >= perTurn && a.hasLeft() { // only a storm is worth the check
			q.drop(&a)
		} else {
			q.chosen = append(q.chosen, a.socket)
			q.inTurn++
		}
	}
}

// chooseNewest takes from the n newest connections the queries that the ration allows, and the other requests.
func (q *queue) chooseNewest(n int, ration gate.Ration, perTurn int) {
	first := max(0, len(q.waiting)-n)
	newest := q.waiting[first:]
	for i := range slices.Backward(newest) {
		a := &newest[i]
		switch r := a.peek(); {
		case r == otherRequest && len(q.chosen) < perTurn:
			q.take(a)
		case !r.within(ration):
		case a.hasLeft():
			q.drop(a)
		default:
			ration = r.spend(ration)
			q.take(a)
		}
	}
	newest = slices.DeleteFunc(newest, func(a arrival) bool { return a.socket == nil })
	q.waiting = q.waiting[:first+len(newest)]
}

// expire ends the waits of up to n of the oldest connections, and of as many more as leave half of the capacity to new
// ones. It returns their number.
func (q *queue) expire(n int) (ended int) {
	most := max(1, q.capacity()/2)
	for ; len(q.waiting) > 0; ended++ {
		crowdedOut := len(q.waiting) > most
		if ended >= n && !crowdedOut || !q.endWait(&q.waiting[0], crowdedOut) {
			break
		}
		q.waiting = q.waiting[1:]
	}
	return ended
}

// endWait disposes of a connection, unless its client should go on waiting. A client that is silent or uses TLS cannot be
// refused, and it may be a probe. The server gets one of those in each turn.
func (q *queue) endWait(a *arrival, crowdedOut bool) (ended bool) {
	switch r := a.peek(); {
	case a.hasLeft():
		q.drop(a)
	case r == otherRequest:
		q.take(a)
	case !crowdedOut && time.Since(a.at) < maxHold:
		return false
	case r == statedQuery || r == unstatedQuery:
		a.Refuse(q.cfg.Refusal)
		q.cfg.Gate().TurnedAway(false)
	case len(q.chosen) == 0:
		q.take(a)
	case crowdedOut:
		q.drop(a)
	default:
		return false
	}
	return true
}

// take and drop leave an arrival without a socket.
func (q *queue) take(a *arrival) {
	q.chosen = append(q.chosen, a.socket)
	a.socket = nil
}

func (q *queue) drop(a *arrival) {
	a.Close()
	a.socket = nil
	if a.request != nothingYet {
		q.cfg.Gate().TurnedAway(a.request == unstatedQuery)
	}
}
