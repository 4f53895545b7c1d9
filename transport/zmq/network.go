package zmq

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	zmq4 "github.com/pebbe/zmq4"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

// ErrOpen is returned by Network.Close while loops or publishers still use the network.
var ErrOpen = errors.New("still in use")

// Network owns loops and publishers, and the libzmq context of the publishers. It
// implements transport.Network. Safe for concurrent use.
type Network struct {
	cfg Config // immutable

	monitors atomic.Uint64 // counter for unique monitor endpoint names
	sockets  atomic.Int64  // open sockets of all loops; limited by Config.MaxSockets
	// streamBytes and replayBytes are the read-ahead memory in use.
	streamBytes, replayBytes atomic.Int64
	readAheadLimit           atomic.Int64 // of each
	windowsLimit             atomic.Int64 // of the sum of all TCP windows

	// mu guards the fields that it contains.
	mu struct {
		sync.Mutex
		ctx             *zmq4.Context  // nil before the first use
		closed          bool           // Close has begun, so new loops and publishers are refused
		users           int            // loops and publishers that are not closed
		publishers      []*engineLoop  // publisher loops, each started on first use
		next            int            // index of the loop for the next publisher
		pendingMonitors []*zmq4.Socket // monitors whose event has not arrived; see awaitClosed
	}
}

var _ transport.Network = (*Network)(nil)

// New returns an idle network. Threads and descriptors are created with the first loop or publisher. New
// fails only on an invalid configuration.
func New(cfg Config) (*Network, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	n := &Network{cfg: cfg.withDefaults()}
	n.LimitReadAhead(math.MaxInt64)
	return n, nil
}

// engineLoop is a loop that serves publishers. The network runs it until Close.
type engineLoop struct {
	*loop
	cancel context.CancelFunc
	done   chan struct{} // closed when Run has returned
}

var (
	_ transport.Network = (*Network)(nil)
	_ transport.Loop    = (*loop)(nil)
	_ transport.Socket  = (*dialer)(nil)
)

// NewLoop implements transport.Network. A loop counts as in use until its Run has
// returned, so one that is never run keeps Close from succeeding.
func (n *Network) NewLoop(name string) (transport.Loop, error) {
	ctx, err := n.acquire()
	if err != nil {
		return nil, fmt.Errorf("new loop %s: %w", name, err)
	}
	return newLoop(n, ctx, name, n.release), nil
}

// acquire registers a user of the network and returns the libzmq context. release undoes it.
func (n *Network) acquire() (*zmq4.Context, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	ctx, err := n.contextLocked()
	if err == nil {
		n.mu.users++
	}
	return ctx, err
}

func (n *Network) release() {
	n.mu.Lock()
	n.mu.users--
	n.mu.Unlock()
}

func (n *Network) contextLocked() (*zmq4.Context, error) {
	if n.mu.closed {
		return nil, transport.ErrClosed
	}
	if n.mu.ctx != nil {
		return n.mu.ctx, nil
	}
	ctx, err := zmq4.NewContext()
	if err != nil {
		return nil, fmt.Errorf("zmq context: %w", err)
	}
	if err := errors.Join(ctx.SetIoThreads(n.cfg.IOThreads), ctx.SetMaxSockets(n.cfg.MaxSockets)); err != nil {
		return nil, errors.Join(fmt.Errorf("zmq context: %w", err), ctx.Term())
	}
	n.mu.ctx = ctx
	return ctx, nil
}

// engineLoop registers a publisher as a user and returns its loop. Loops are assigned round-robin and
// started on first use.
func (n *Network) engineLoop() (*engineLoop, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	zctx, err := n.contextLocked()
	if err != nil {
		return nil, err
	}
	i := n.mu.next
	n.mu.next = (i + 1) % n.cfg.PublisherLoops
	if i == len(n.mu.publishers) {
		ctx, cancel := context.WithCancel(context.Background())
		e := &engineLoop{
			loop:   newLoop(n, zctx, fmt.Sprintf("publishers-%d", i), func() {}),
			cancel: cancel,
			done:   make(chan struct{}),
		}
		go func() {
			defer close(e.done)
			if err := e.Run(ctx); err != nil {
				n.cfg.Logger.Error("publisher loop ended", "loop", e.name, "error", err)
			}
		}()
		n.mu.publishers = append(n.mu.publishers, e)
	}
	n.mu.users++
	return n.mu.publishers[i], nil
}

// Close terminates the libzmq context and waits for its threads, at most for the publishers' linger of one
// second. It fails with ErrOpen while a loop has not ended or a publisher is not closed.
func (n *Network) Close() error {
	n.mu.Lock()
	if n.mu.closed {
		n.mu.Unlock()
		return nil
	}
	if n.mu.users > 0 {
		users := n.mu.users
		n.mu.Unlock()
		return fmt.Errorf("close zmq network: %w by %d loops and publishers", ErrOpen, users)
	}
	n.mu.closed = true
	ctx, loops, pendingMonitors := n.mu.ctx, n.mu.publishers, n.mu.pendingMonitors
	n.mu.Unlock()

	for _, e := range loops {
		e.cancel()
		<-e.done
	}
	if ctx == nil {
		return nil
	}
	var errs []error
	for _, pair := range pendingMonitors {
		errs = append(errs, pair.Close())
	}
	if err := errors.Join(append(errs, ctx.Term())...); err != nil {
		return fmt.Errorf("close zmq network: %w", err)
	}
	return nil
}

// checkReplayReserve returns an error if another subscription or accepted publisher would take one of
// Config.ReplaySockets. Concurrent loops can each take one all the same.
func (n *Network) checkReplayReserve() error {
	if limit := n.cfg.MaxSockets - n.cfg.ReplaySockets; n.cfg.ReplaySockets > 0 && n.sockets.Load() >= int64(limit) {
		return fmt.Errorf("%w: waiting for one of this node's %d stream sockets; raise ulimit -n or LimitNOFILE, or add nodes", unix.EMFILE, limit)
	}
	return nil
}

// acceptWithinLimit accepts a publisher. Beyond the limit, publishers wait in the kernel's queue.
func (s *listener) acceptWithinLimit() (fd int, peer unix.Sockaddr, err error) {
	if err := s.loop.net.checkReplayReserve(); err != nil {
		if waiting, pollErr := unix.Poll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLIN}}, 0); pollErr == nil && waiting == 0 {
			return -1, nil, unix.EAGAIN
		}
		return -1, nil, err
	}
	return unix.Accept4(s.fd, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
}
