package zmq

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	zmq4 "github.com/pebbe/zmq4"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
	"github.com/kvcluster/kvcluster/transport/internal/batching"
	"github.com/kvcluster/kvcluster/transport/internal/timers"
)

const (
	// turnTime bounds how long sockets are drained before posts, timers and
	// connection events get their turn. It is looked at after each read.
	turnTime = 5 * time.Millisecond
	// socketCalls bounds how many reads
	// one socket gets before the next ready one.
	socketCalls = 4
	// pollEvents is how many events one epoll call can report.
	pollEvents = 512
)

// loop implements transport.Loop.
type loop struct {
	net   *Network
	ctx   *zmq4.Context
	name  string
	log   *slog.Logger
	ended func() // called once, when Run has returned

	// Touched only by the goroutine of Run.
	epoll     int
	waiter    waiter
	wakeFD    int
	events    []unix.EpollEvent
	sockets   map[transport.Socket]struct{}
	conns     map[*conn]struct{}
	slots     []slot // what the epoll events name
	freeSlots []int32
	ready     queue  // sockets to drain, each on one of the queues at most once
	patient   queue  // those that give way to the others
	scratch   []byte // the read buffer
	group     []byte // the first reads of a group of sockets
	frames    [][]byte
	timers    timers.Heap
	running   []func() // posts taken by this turn
	closing   bool
	lookups   struct { // goroutines that wait for the name service
		ctx    context.Context
		cancel context.CancelFunc
		wait   sync.WaitGroup
	}
	// fresh is when the last poll began.
	fresh    time.Time
	load     batching.Load
	caughtUp time.Time // when the loop last had nothing to read
	sweeping bool      // a sweep is scheduled
	// replays counts the open replay sockets, and newReplays those without a reply.
	replays, newReplays int
	pace                func() time.Duration // see SetPace; may be nil
	audit               audit
	served              int // sockets drained since the last rest
	restTimer           *time.Timer

	posted chan struct{} // holds a token while posts wait; it ends a paced rest

	delivering                     *conn // whose handler may be running
	streamSegments, replaySegments segmentPool

	count struct {
		sockets                                                atomic.Int64
		messages, bytes, wakeups, tasks, connects, disconnects atomic.Uint64
	}

	mu struct {
		sync.Mutex
		posts    []func()
		sleeping bool // about to wait: a post must wake it
		started  bool
		ended    bool // posts are refused and wakeFD is closed
	}
}

func newLoop(n *Network, ctx *zmq4.Context, name string, ended func()) *loop {
	l := &loop{
		net: n, ctx: ctx, name: name, ended: ended,
		log:            n.cfg.Logger.With("loop", name),
		sockets:        map[transport.Socket]struct{}{},
		conns:          map[*conn]struct{}{},
		streamSegments: segmentPool{used: &n.streamBytes, limit: n.cfg.ReceiveBytes},
		replaySegments: segmentPool{used: &n.replayBytes, limit: n.cfg.ReceiveBytes},
		epoll:          -1, wakeFD: -1,
		restTimer: time.NewTimer(0), posted: make(chan struct{}, 1),
	}
	l.audit.epoch = time.Now()
	l.audit.idleUntil(time.Time{})
	l.lookups.ctx, l.lookups.cancel = context.WithCancel(context.Background())
	return l
}

// Post implements transport.Loop.
func (l *loop) Post(fn func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.ended {
		return false
	}
	if len(l.mu.posts) == 0 {
		l.posted <- struct{}{} // runPosts has emptied it
	}
	l.mu.posts = append(l.mu.posts, fn)
	l.wakeLocked()
	return true
}

// wakeLocked writes to the descriptor under the lock, because the end of the loop
// closes it under the same lock.
func (l *loop) wakeLocked() {
	if !l.mu.sleeping {
		return
	}
	l.mu.sleeping = false
	var one [8]byte
	binary.NativeEndian.PutUint64(one[:], 1)
	// The only possible failure is a counter near 2^64: then it is awake anyway.
	_, _ = unix.Write(l.wakeFD, one[:])
}

// Run implements transport.Loop.
func (l *loop) Run(ctx context.Context) error {
	l.mu.Lock()
	started := l.mu.started
	l.mu.started = true
	l.mu.Unlock()
	if started {
		return fmt.Errorf("run loop %s: already running or ended: %w", l.name, transport.ErrClosed)
	}
	if err := l.open(); err != nil {
		l.end()
		return fmt.Errorf("run loop %s: %w", l.name, err)
	}
	stop := context.AfterFunc(ctx, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.wakeLocked()
	})
	defer stop()

	for ctx.Err() == nil {
		l.runPosts()
		l.timers.Run(time.Now())
		l.poll(ctx)
		l.auditInput()
		if l.ready.len()+l.patient.len() > 0 {
			onlyReplays := l.ready.len() == 0
			l.drainReady()
			l.audit.reading.Store(l.ready.len() > 0)
			l.runPosts() // what was read may have led to some
			l.rest(onlyReplays)
		}
	}
	l.end()
	return nil
}

// open makes the descriptors of the loop.
func (l *loop) open() error {
	var err error
	if l.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return fmt.Errorf("epoll_create1: %w", err)
	}
	if err = l.waiter.open(l.epoll); err != nil {
		return err
	}
	if l.wakeFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK); err != nil {
		return fmt.Errorf("eventfd: %w", err)
	}
	ev := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET, Fd: wakeSlot}
	if err := unix.EpollCtl(l.epoll, unix.EPOLL_CTL_ADD, l.wakeFD, &ev); err != nil {
		return fmt.Errorf("epoll_ctl: %w", err)
	}
	l.scratch, l.group = make([]byte, readSize), make([]byte, groupBytes+readSize)
	l.fresh = time.Now()
	l.events = make([]unix.EpollEvent, pollEvents)
	return nil
}

// end refuses further posts, runs those that were accepted, and closes all.
func (l *loop) end() {
	l.closing = true
	l.mu.Lock()
	l.mu.ended = true
	l.mu.sleeping = false
	if l.wakeFD >= 0 {
		unix.Close(l.wakeFD)
	}
	l.mu.Unlock()
	l.runPosts()
	for s := range l.sockets {
		s.Close()
	}
	l.lookups.cancel()
	l.lookups.wait.Wait()
	l.timers.Clear()
	l.waiter.close()
	if l.epoll >= 0 {
		unix.Close(l.epoll)
	}
	l.streamSegments.trim()
	l.replaySegments.trim()
	l.ended()
}

// runPosts runs what was posted up to now, and nothing that those post.
func (l *loop) runPosts() {
	l.mu.Lock()
	l.running, l.mu.posts = l.mu.posts, l.running[:0]
	select {
	case <-l.posted:
	default:
	}
	l.mu.Unlock()
	for i, fn := range l.running {
		l.running[i] = nil
		fn()
		l.count.tasks.Add(1)
	}
}

// add counts a socket against Config.MaxSockets and closes it when the loop ends.
func (l *loop) add(s transport.Socket) error {
	if l.net.sockets.Add(1) > int64(l.net.cfg.MaxSockets) {
		l.net.sockets.Add(-1)
		return fmt.Errorf("the limit of %d sockets is reached: %w", l.net.cfg.MaxSockets, unix.EMFILE)
	}
	l.sockets[s] = struct{}{}
	l.count.sockets.Add(1)
	return nil
}

func (l *loop) remove(s transport.Socket) {
	if _, ok := l.sockets[s]; ok {
		delete(l.sockets, s)
		l.net.sockets.Add(-1)
		l.count.sockets.Add(-1)
	}
}

// AfterFunc implements transport.Loop.
func (l *loop) AfterFunc(d time.Duration, fn func()) transport.Timer {
	if l.closing {
		return timers.Expired()
	}
	return l.timers.Add(time.Now().Add(max(d, 0)), fn)
}

// Now implements transport.Loop.
func (l *loop) Now() time.Time { return time.Now() }

// Stats implements transport.Loop.
func (l *loop) Stats() transport.LoopStats {
	l.mu.Lock()
	pending := len(l.mu.posts)
	l.mu.Unlock()
	return transport.LoopStats{
		Name:         l.name,
		Sockets:      int(l.count.sockets.Load()),
		Messages:     l.count.messages.Load(),
		Bytes:        l.count.bytes.Load(),
		Wakeups:      l.count.wakeups.Load(),
		Tasks:        l.count.tasks.Load(),
		Connects:     l.count.connects.Load(),
		Disconnects:  l.count.disconnects.Load(),
		PendingPosts: pending,
	}
}
