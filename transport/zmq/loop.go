package zmq

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	zmq4 "github.com/pebbe/zmq4"
	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// turnTime bounds how long sockets are drained before posts, timers and the next poll run. It is
	// checked between reads and every clockEvery messages.
	turnTime = 5 * time.Millisecond
	// readsPerTurn bounds the reads of one socket before the next ready socket is served.
	readsPerTurn = 4
	// pollEvents is how many events one epoll call can report.
	pollEvents = 512
)

// loop implements transport.Loop.
type loop struct {
	// Immutable after construction.
	net   *Network
	ctx   *zmq4.Context // libzmq context, for publishers' sockets
	name  string
	log   *slog.Logger
	ended func() // called once, as the last step of Run

	// These fields belong to the goroutine of Run. Other goroutines use epoll and wakeFD only under mu.
	epoll       int                               // epoll set of all sockets and wakeFD
	waiter      waiter                            // blocks on epoll in the runtime's poller
	wakeFD      int                               // eventfd that wakes the loop
	events      []unix.EpollEvent                 // result buffer of pollNow
	sockets     map[interface{ Close() }]struct{} // open sockets; end closes them
	conns       map[*conn]struct{}                // open connections; each sweep visits them
	slots       []pollSlot                        // indexed by the Fd field of an epoll event
	freeSlots   []int32                           // unused indexes of slots
	ready       queue                             // sockets to drain; a socket is on one queue, at most once
	lowPriority queue                             // replays to drain, after the ready queue
	scratch     []byte                            // the read buffer
	group       []byte                            // buffer for the first reads of a group of sockets
	frames      [][]byte                          // reused for the frames of the current message
	timers      transport.TimerHeap               // timers of AfterFunc
	running     []func()                          // posts that runPosts is executing
	closing     bool                              // end has begun; new sockets and timers are refused
	lookups     struct {                          // DNS lookup goroutines; end cancels and awaits them
		ctx    context.Context
		cancel context.CancelFunc
		wait   sync.WaitGroup
	}
	// lastPoll is when the last poll began.
	lastPoll  time.Time
	load      transport.Load      // message rate, which determines the batch delay
	usage     transport.LoopUsage // shortens that delay while the loop has time to spare
	caughtUp  time.Time           // when the loop last had nothing to read
	sweeping  bool                // a sweep is scheduled
	congested bool                // see SetCongested

	// replays counts the open replay sockets, and newReplays those without a reply.
	replays, newReplays int
	pace                func() time.Duration // see SetPace; may be nil
	audit               audit                // late-input tracking; other goroutines read part of it
	served              int                  // sockets drained from ready since the ready queues were last empty
	delayTimer          *time.Timer          // reused by batchDelay
	waited              time.Duration        // total of the waits for input and the batch delays

	posted chan struct{} // has a token while posts are pending; ends a paced delay; used by any goroutine

	// These fields also belong to the goroutine of Run.
	delivering                     *conn       // the connection whose handler may be running, or nil
	streamSegments, replaySegments segmentPool // backlog memory of live streams and of replays

	// count holds the atomic counters that Stats reads.
	count struct {
		sockets, busy                                          atomic.Int64
		messages, bytes, wakeups, tasks, connects, disconnects atomic.Uint64
	}

	// mu guards the state that is shared with other goroutines.
	mu struct {
		sync.Mutex
		posts    []func() // posted functions that runPosts has not taken yet
		sleeping bool     // the loop is waiting or about to, so a post must wake it
		started  bool     // Run was called
		ended    bool     // posts are refused and wakeFD is closed
	}
}

func newLoop(n *Network, ctx *zmq4.Context, name string, ended func()) *loop {
	l := &loop{
		net: n, ctx: ctx, name: name, ended: ended,
		log:            n.cfg.Logger.With("loop", name),
		sockets:        map[interface{ Close() }]struct{}{},
		conns:          map[*conn]struct{}{},
		streamSegments: segmentPool{used: &n.streamBytes, limit: &n.readAheadLimit},
		replaySegments: segmentPool{used: &n.replayBytes, limit: &n.readAheadLimit},
		epoll:          -1, wakeFD: -1,
		delayTimer: time.NewTimer(0), posted: make(chan struct{}, 1),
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
		l.posted <- struct{}{} // cannot block: runPosts removed the token when it took the posts
	}
	l.mu.posts = append(l.mu.posts, fn)
	l.wakeLocked()
	return true
}

// wakeLocked wakes the loop if it is waiting. The caller must hold mu, because end closes wakeFD under mu.
func (l *loop) wakeLocked() {
	if !l.mu.sleeping {
		return
	}
	l.mu.sleeping = false
	var one [8]byte
	binary.NativeEndian.PutUint64(one[:], 1)
	// The write can fail only if the counter is near 2^64, and then a wake-up is already pending.
	l.useWakeFD(unix.SYS_WRITE, &one)
}

// useWakeFD reads or writes the eventfd, which never blocks. A call through the runtime would wake its monitor thread,
// which then polls dozens of times.
func (l *loop) useWakeFD(call uintptr, counter *[8]byte) {
	_, _, _ = unix.RawSyscall(call, uintptr(l.wakeFD), uintptr(unsafe.Pointer(counter)), uintptr(len(counter)))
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

	for began := time.Now(); ctx.Err() == nil; {
		l.runPosts()
		now := time.Now()
		l.count.busy.Store(int64(now.Sub(began) - l.waited))
		l.timers.Run(now)
		l.poll(ctx)
		l.auditInput()
		if l.ready.len()+l.lowPriority.len() > 0 {
			onlyReplays := l.ready.len() == 0
			l.drainReady()
			l.audit.reading.Store(l.ready.len() > 0)
			l.runPosts() // handlers may have posted functions
			l.batchDelay(onlyReplays)
		}
	}
	l.end()
	return nil
}

// open creates the loop's descriptors and buffers.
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
	l.lastPoll = time.Now()
	l.events = make([]unix.EpollEvent, pollEvents)
	return nil
}

// end refuses further posts, runs the accepted ones, and closes all sockets and descriptors.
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

// maxPostsTime is how long posted functions may keep a loop from its sockets. A failover posts one for each stream, and
// the handshakes that follow take longer than the posts, so this is a small part of turnTime.
const maxPostsTime = turnTime / 8

// runPosts runs the functions posted so far. Those that exceed maxPostsTime, and those that they post, wait for the
// next call.
func (l *loop) runPosts() {
	l.mu.Lock()
	l.running, l.mu.posts = l.mu.posts, l.running[:0]
	select {
	case <-l.posted:
	default:
	}
	l.mu.Unlock()
	var began time.Time
	for i, fn := range l.running {
		switch {
		case i == 1: // most calls have at most one, and need no clock
			began = time.Now()
		case i > 1 && !l.closing && time.Since(began) > maxPostsTime:
			l.postpone(l.running[i:])
			return
		}
		l.running[i] = nil
		fn()
		l.count.tasks.Add(1)
	}
}

// postpone moves functions back to the front of the queue.
func (l *loop) postpone(fns []func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.posts) == 0 {
		l.posted <- struct{}{}
	}
	l.mu.posts = slices.Insert(l.mu.posts, 0, fns...)
	clear(fns)
}

// add counts a socket against Config.MaxSockets and registers it to be closed when the loop ends.
func (l *loop) add(s interface{ Close() }) error {
	if l.net.sockets.Add(1) > int64(l.net.cfg.MaxSockets) {
		l.net.sockets.Add(-1)
		return fmt.Errorf("the limit of %d sockets is reached: %w", l.net.cfg.MaxSockets, unix.EMFILE)
	}
	l.sockets[s] = struct{}{}
	l.count.sockets.Add(1)
	return nil
}

func (l *loop) remove(s interface{ Close() }) {
	if _, ok := l.sockets[s]; ok {
		delete(l.sockets, s)
		l.net.sockets.Add(-1)
		l.count.sockets.Add(-1)
	}
}

// AfterFunc implements transport.Loop.
func (l *loop) AfterFunc(d time.Duration, fn func()) transport.Timer {
	if l.closing {
		return transport.ExpiredTimer()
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
		Busy:         time.Duration(l.count.busy.Load()),
	}
}
