package zmq

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	zmq4 "github.com/pebbe/zmq4"
	"golang.org/x/sys/unix"
)

// requestsPerTurn bounds the messages that a libzmq socket receives before others are served.
const requestsPerTurn = 256

// socket is a publisher's libzmq socket in a loop's epoll set. It belongs to the loop goroutine.
//
// ZMQ_FD signals that libzmq has internal commands to process, and any call on the socket may
// consume that edge. A caller that sends on a receiving socket must therefore enqueue it.
type socket struct {
	watched
	loop    *loop
	what    string // for errors and logs: "publish tcp://..."
	zs      *zmq4.Socket
	deliver func(frames [][]byte) // nil for a socket that only sends
}

// newSocket creates a libzmq socket and adds it to the loop. configure must bind or connect it.
func (l *loop) newSocket(kind zmq4.Type, what string, deliver func([][]byte), configure func(*zmq4.Socket) error) (*socket, error) {
	zs, err := l.ctx.NewSocket(kind)
	if err != nil {
		return nil, fmt.Errorf("%s: new socket: %w", what, err)
	}
	if err := configure(zs); err != nil {
		return nil, errors.Join(err, zs.Close())
	}
	s := &socket{loop: l, what: what, zs: zs, deliver: deliver}
	fd, err := zs.GetFd()
	if err == nil {
		err = l.watch(&s.watched, s, fd, unix.EPOLLIN)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", what, err), zs.Close())
	}
	if err := l.add(s); err != nil {
		s.Close()
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	l.enqueue(&s.watched) // an edge may have occurred before watch
	return s, nil
}

// signalled implements pollable.
func (s *socket) signalled(uint32) { s.loop.enqueue(&s.watched) }

// drain implements pollable.
func (s *socket) drain(time.Time) (more bool) {
	if s.deliver == nil {
		// The call makes libzmq process subscriptions and closed connections.
		if _, err := s.zs.GetEvents(); err != nil {
			s.loop.log.Error("socket failed", "socket", s.what, "error", err)
		}
		return false
	}
	for range requestsPerTurn {
		frames, err := s.zs.RecvMessageBytes(zmq4.DONTWAIT)
		if err != nil {
			if zmq4.AsErrno(err) != zmq4.Errno(syscall.EAGAIN) {
				s.loop.log.Error("receive failed", "socket", s.what, "error", err)
			}
			return false
		}
		s.deliver(frames)
	}
	return true
}

// send sends the frames of one message without waiting.
func (s *socket) send(frames ...[]byte) error {
	for i, f := range frames {
		flags := zmq4.DONTWAIT
		if i < len(frames)-1 {
			flags |= zmq4.SNDMORE
		}
		if _, err := s.zs.SendBytes(f, flags); err != nil {
			return err
		}
	}
	return nil
}

// Close removes the socket from its loop.
func (s *socket) Close() {
	if s.closed {
		return
	}
	s.loop.unwatch(&s.watched)
	s.loop.remove(s)
	if err := s.zs.Close(); err != nil {
		s.loop.log.Error("close socket", "socket", s.what, "error", err)
	}
}
