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
	// busyDelay is how long a busy loop sleeps between turns; see batchDelay.
	busyDelay = 5 * time.Millisecond
	// The delay doubles after a loop has drained at least manySockets sockets. Such a loop is busy enough
	// to gain from fewer turns, each of which starts with cold CPU caches.
	manySockets = 2 * groupSockets
	// replayDelay is the minimum delay while at least manyReplays replays await their first reply.
	replayDelay, manyReplays = 2 * time.Millisecond, 4
)

// waiter lets a loop wait for its epoll set in the runtime's poller. A blocking system call would occupy a
// runtime processor (P) for up to 10 ms, and keep the runtime's monitor thread awake for as long.
//
// The runtime watches an outer epoll set that contains the loop's set, and that is disarmed during a batch
// delay. If the runtime watched the loop's set directly, each message during the delay would wake a thread.
// A waiter belongs to the loop goroutine.
type waiter struct {
	outer, inner int             // epoll descriptors; inner is the loop's set
	file         *os.File        // owns outer and registers it with the runtime
	conn         syscall.RawConn // raw access to file
	deadline     time.Time       // current read deadline of file
	armed        bool            // outer reports the events of inner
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

// wait returns when ready reports true, or at the deadline. A zero deadline means none.
func (w *waiter) wait(deadline time.Time, ready func() bool) {
	if !deadline.Equal(w.deadline) {
		w.deadline = deadline
		_ = w.file.SetReadDeadline(deadline) // open has verified that deadlines are supported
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

// arm enables or disables the outer set. A loop without batch delays stays armed and saves both system calls.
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

// SetPace implements transport.Loop.
func (l *loop) SetPace(period func() time.Duration) { l.pace = period }

// batchDelay sleeps to let messages accumulate for the next turn, if they arrive so fast that waking up for
// each would cost more than handling it, and the loop has little time to spare. It also sleeps when many new replays are open, such as the probes
// of one tick, whose handshakes and replies arrive in many small pieces. It never sleeps while a socket is
// queued.
func (l *loop) batchDelay(onlyReplays bool) {
	delay := l.load.Delay(l.lastPoll, l.count.messages.Load(), busyDelay)
	if l.ready.len()+l.lowPriority.len() > 0 {
		return
	}
	if l.served >= manySockets && l.replays == 0 {
		delay *= 2
	}
	l.served = 0
	var posted <-chan struct{}
	// Do not pace while a replay is open: it needs several round trips, and the engine drops unread replies.
	paced := delay > 0 && l.pace != nil && l.replays == 0
	delay = l.usage.Shorten(l.lastPoll, time.Duration(l.count.busy.Load()), delay)
	if paced {
		if period := l.pace(); period > 0 {
			period = l.usage.Pace(l.lastPoll, period, l.net.cfg.ProcessCPU)
			delay, posted = transport.UntilTogether(time.Now(), period), l.posted
		}
	}
	if onlyReplays && l.newReplays >= manyReplays {
		delay = max(delay, replayDelay)
	}
	if delay == 0 {
		return
	}
	l.caughtUp = l.lastPoll
	l.waiter.arm(false)
	idleSince := time.Now()
	l.delayTimer.Reset(delay)
	select {
	case <-l.delayTimer.C:
	case <-posted:
	}
	l.waited += time.Since(idleSince)
}
