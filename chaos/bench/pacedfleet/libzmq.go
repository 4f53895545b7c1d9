package pacedfleet

import (
	"encoding/binary"
	"errors"
	"math"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	zmq4 "github.com/pebbe/zmq4"
)

// These are the defaults of vLLM 0.35, in batches.
const (
	publishHighWater = 100_000
	replayBuffer     = 10_000
	replayHighWater  = 2 * (replayBuffer + 1)
)

// engines owns the libzmq sockets of a fleet. One goroutine serves all replays.
type engines struct {
	encoder *encoder
	context *zmq4.Context
	sockets []*zmq4.Socket
	all     []*engineSockets
	closed  atomic.Bool
	serving sync.WaitGroup
}

// engineSockets are the libzmq sockets of one worker.
type engineSockets struct {
	events     *zmq4.Socket
	endpoint   string
	subscribed bool
	history    history
}

func openEngines(c *Config, encoder *encoder) (_ *engines, err error) {
	s, routers := &engines{encoder: encoder}, map[*zmq4.Socket]*engineSockets{}
	if s.context, err = zmq4.NewContext(); err != nil {
		return nil, err
	}
	err = s.context.SetMaxSockets(2 * c.Workers)
	for err == nil && len(s.all) < c.Workers {
		e := &engineSockets{}
		s.all = append(s.all, e)
		e.events, e.endpoint, err = s.bind(zmq4.XPUB, c.Host, publishHighWater)
		if err == nil && c.Replay {
			var router *zmq4.Socket
			router, e.history.endpoint, err = s.bind(zmq4.ROUTER, c.Host, replayHighWater)
			routers[router] = e
		}
	}
	if err != nil {
		s.close()
		return nil, err
	}
	if c.Replay {
		s.serving.Go(func() { s.serveReplays(routers) })
	}
	return s, nil
}

func (s *engines) bind(kind zmq4.Type, host string, highWater int) (*zmq4.Socket, string, error) {
	socket, err := s.context.NewSocket(kind)
	if err != nil {
		return nil, "", err
	}
	s.sockets = append(s.sockets, socket)
	err = errors.Join(socket.SetLinger(0), socket.SetSndhwm(highWater), socket.SetIpv6(strings.Contains(host, ":")))
	if err := errors.Join(err, socket.Bind("tcp://"+net.JoinHostPort(host, "*"))); err != nil {
		return nil, "", err
	}
	endpoint, err := socket.GetLastEndpoint()
	return socket, endpoint, err
}

func (s *engines) close() {
	if s.closed.Swap(true) {
		return
	}
	s.serving.Wait()
	for _, socket := range s.sockets {
		socket.Close()
	}
	_ = s.context.Term() // fails only for an invalid context
}

func (s *engines) serveReplays(routers map[*zmq4.Socket]*engineSockets) {
	poller := zmq4.NewPoller()
	for router := range routers {
		poller.Add(router, zmq4.POLLIN)
	}
	var payload []byte
	// A poll visits every socket, so the delay lets requests accumulate.
	for ; !s.closed.Load(); time.Sleep(5 * time.Millisecond) {
		ready, _ := poller.Poll(250 * time.Millisecond) // an interrupted poll is repeated
		for _, r := range ready {
			request, err := r.Socket.RecvMessageBytes(zmq4.DONTWAIT)
			if err != nil || len(request) != 3 || len(request[2]) != 8 {
				continue
			}
			for _, b := range routers[r.Socket].history.replay(binary.BigEndian.Uint64(request[2])) {
				payload = s.encoder.appendBatch(payload[:0], &b.update, b.time)
				send(r.Socket, b.sequence, payload, request[0], nil)
			}
			send(r.Socket, math.MaxUint64, nil, request[0], nil)
		}
	}
}

// send sends a batch with an empty topic. These sockets drop what they cannot send, and report no error.
func send(socket *zmq4.Socket, sequence uint64, payload []byte, envelope ...[]byte) {
	for _, frame := range append(envelope, nil, binary.BigEndian.AppendUint64(nil, sequence)) {
		_, _ = socket.SendBytes(frame, zmq4.SNDMORE)
	}
	_, _ = socket.SendBytes(payload, 0)
}

func (e *engineSockets) hasSubscriber() bool {
	for {
		change, err := e.events.RecvBytes(zmq4.DONTWAIT)
		if err != nil {
			return e.subscribed
		}
		e.subscribed = len(change) > 0 && change[0] == 1
	}
}
