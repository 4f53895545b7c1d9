package zmq

import (
	"context"
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// slot is one descriptor in the epoll set. The generation tells a late event of a
// closed socket from one of the socket that took its place.
type slot struct {
	s          *watched
	generation int32
}

// pollable is the owner of a descriptor in the epoll set.
type pollable interface {
	// signalled gets epoll events. It must not call handlers.
	signalled(events uint32)
	// drain handles input until there is none, its share is used up or the turn is over. It
	// always makes some progress, and reports whether input remains.
	drain(until time.Time) (more bool)
}

// watched is the loop's state of a pollable.
type watched struct {
	owner   pollable
	fd      int
	slot    int32
	queued  bool // on a queue of the loop
	patient bool // drained after the others
	closed  bool
}

// wakeSlot is the event id of wakeFD.
const wakeSlot = -1

// poll looks at all descriptors, and waits when there is nothing else to do.
func (l *loop) poll(ctx context.Context) {
	wait := l.ready.len()+l.patient.len() == 0
	var until time.Time // zero = for ever
	if at, ok := l.timers.Next(); ok && wait {
		until = at
		wait = time.Until(at) > 0
	}
	if len(l.audit.late) > 0 && (until.IsZero() || time.Until(until) > auditEvery) {
		until = time.Now().Add(auditEvery)
	}
	l.mu.Lock()
	if len(l.mu.posts) > 0 || ctx.Err() != nil {
		wait = false
	}
	l.mu.sleeping = wait
	l.mu.Unlock()

	l.audit.horizon = l.fresh
	n := l.look()
	if n == 0 && wait {
		l.audit.idleUntil(until)
		l.waiter.wait(until, func() bool {
			n = l.look()
			return n > 0
		})
		if l.caughtUp, l.audit.horizon = l.fresh, l.fresh; !until.IsZero() && until.Before(l.fresh) {
			l.audit.horizon = until
		}
		l.audit.woke()
	}
	for {
		for _, ev := range l.events[:n] {
			l.signalled(ev)
		}
		if n < len(l.events) {
			break
		}
		n = l.look() // a full answer may hide more
	}
	l.count.wakeups.Add(1)
	l.mu.Lock()
	l.mu.sleeping = false
	l.mu.Unlock()
}

// look asks for events without waiting. It does not tell the runtime of the system call,
// which takes a microsecond.
func (l *loop) look() int {
	l.fresh = time.Now()
	l.audit.reading.Store(true)
	n, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(l.epoll), uintptr(unsafe.Pointer(unsafe.SliceData(l.events))), uintptr(len(l.events)), 0, 0, 0)
	if errno != 0 {
		n = 0 // EINTR; anything else cannot happen with these descriptors
	}
	if n == 0 && l.ready.len() == 0 {
		l.audit.reading.Store(false)
	}
	return int(n)
}

func (l *loop) signalled(ev unix.EpollEvent) {
	if ev.Fd == wakeSlot {
		var b [8]byte
		_, _ = unix.Read(l.wakeFD, b[:]) // empties it; nothing is in the number
		return
	}
	sl := l.slots[ev.Fd]
	if sl.s == nil || sl.generation != ev.Pad {
		return
	}
	sl.s.owner.signalled(ev.Events)
}

// enqueue has the socket drained in this turn or the next.
func (l *loop) enqueue(s *watched) {
	if s.queued || s.closed {
		return
	}
	s.queued = true
	if s.patient {
		l.patient.add(s)
	} else {
		l.ready.add(s)
	}
}

// watch adds a descriptor to the epoll set, edge-triggered.
func (l *loop) watch(s *watched, owner pollable, fd int, events uint32) error {
	var i int32
	if n := len(l.freeSlots); n > 0 {
		i = l.freeSlots[n-1]
		l.freeSlots = l.freeSlots[:n-1]
	} else {
		i = int32(len(l.slots))
		l.slots = append(l.slots, slot{})
	}
	sl := &l.slots[i]
	sl.generation++
	ev := unix.EpollEvent{Events: events | unix.EPOLLET, Fd: i, Pad: sl.generation}
	if err := unix.EpollCtl(l.epoll, unix.EPOLL_CTL_ADD, fd, &ev); err != nil {
		l.freeSlots = append(l.freeSlots, i)
		return fmt.Errorf("epoll_ctl: %w", err)
	}
	sl.s, s.owner, s.fd, s.slot = s, owner, fd, i
	return nil
}

// unwatch removes a descriptor that is still open, and marks it closed.
func (l *loop) unwatch(s *watched) {
	s.closed = true
	l.slots[s.slot].s = nil
	l.freeSlots = append(l.freeSlots, s.slot)
	_ = unix.EpollCtl(l.epoll, unix.EPOLL_CTL_DEL, s.fd, nil) // cannot fail for a watched descriptor
}
