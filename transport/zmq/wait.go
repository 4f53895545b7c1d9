package zmq

import (
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/transport"
)

const (
	// gather is how long a busy loop rests between turns; see rest.
	gather = 5 * time.Millisecond
	// The rest doubles after reads from a crowd of sockets: such a loop is busy enough to gain from
	// fewer turns, each of which starts with cold CPU caches.
	crowd = 2 * groupSockets
	// replayGather is the rest while at least replayCrowd replays await their first reply.
	replayGather, replayCrowd = 2 * time.Millisecond, 4
)

// waiter lets a loop wait for its epoll set in the runtime's poller. Waiting in a system call would
// keep a processor of the runtime for up to 10 ms, and its monitor awake for as long.
//
// The runtime watches an outer set, which ignores the loop's set during a rest. If it watched
// the loop's set itself, each message that arrives during a rest would wake a thread.
type waiter struct {
	outer, inner int
	file         *os.File // of outer
	conn         syscall.RawConn
	deadline     time.Time
	armed        bool // outer reports the events of inner
}

func (w *waiter) open(inner int) (err error) {
	if w.outer, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return fmt.Errorf("epoll_create1: %w", err)
	}
	// The runtime polls only descriptors that are non-blocking.
	if err = unix.SetNonblock(w.outer, true); err != nil {
		unix.Close(w.outer)
		return fmt.Errorf("epoll: %w", err)
	}
	w.inner, w.file = inner, os.NewFile(uintptr(w.outer), "epoll")
	if w.conn, err = w.file.SyscallConn(); err != nil {
		return fmt.Errorf("epoll: %w", err)
	}
	if err = w.file.SetReadDeadline(time.Time{}); err != nil {
		return fmt.Errorf("epoll cannot be waited for: %w", err)
	}
	if err = unix.EpollCtl(w.outer, unix.EPOLL_CTL_ADD, inner, &unix.EpollEvent{}); err != nil {
		return fmt.Errorf("epoll_ctl: %w", err)
	}
	return nil
}

func (w *waiter) close() {
	if w.file != nil {
		w.file.Close()
	}
}

// wait returns when ready reports true, or at the deadline; zero = none.
func (w *waiter) wait(deadline time.Time, ready func() bool) {
	if !deadline.Equal(w.deadline) {
		w.deadline = deadline
		_ = w.file.SetReadDeadline(deadline) // open has shown that it works
	}
	err := w.conn.Read(func(uintptr) bool {
		if ready() {
			return true
		}
		w.arm(true)
		return false
	})
	if err != nil {
		ready()
	}
}

// arm switches the outer set on or off. A loop that never rests leaves it on, and saves both calls.
func (w *waiter) arm(on bool) {
	if on == w.armed {
		return
	}
	ev := unix.EpollEvent{}
	if w.armed = on; on {
		ev.Events = unix.EPOLLIN
	}
	// It cannot fail: both descriptors are open and the entry exists.
	_, _, _ = unix.RawSyscall6(unix.SYS_EPOLL_CTL, uintptr(w.outer), unix.EPOLL_CTL_MOD, uintptr(w.inner), uintptr(unsafe.Pointer(&ev)), 0, 0)
}

// SetPace implements transport.PacedLoop.
func (l *loop) SetPace(period func() time.Duration) { l.pace = period }

// rest lets messages gather for the next turn while they arrive so fast that waking up for each
// would cost more than the messages. It does the same for a crowd of new replays, such as the
// probes of one tick, whose handshakes and replies arrive in many small pieces.
func (l *loop) rest(onlyReplays bool) {
	delay := l.load.Delay(l.fresh, l.count.messages.Load(), gather)
	if l.ready.len()+l.patient.len() > 0 {
		return
	}
	if l.served >= crowd && l.replays == 0 {
		delay *= 2
	}
	l.served = 0
	var posted <-chan struct{}
	// A replay takes several round trips, and its engine drops what is not read.
	if delay > 0 && l.pace != nil && l.replays == 0 {
		if period := l.pace(); period > 0 {
			delay, posted = transport.UntilTogether(time.Now(), period), l.posted
		}
	}
	if onlyReplays && l.newReplays >= replayCrowd {
		delay = max(delay, replayGather)
	}
	if delay == 0 {
		return
	}
	l.caughtUp = l.fresh
	l.waiter.arm(false)
	l.restTimer.Reset(delay)
	select {
	case <-l.restTimer.C:
	case <-posted:
	}
}
