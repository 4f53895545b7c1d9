package zmq

import (
	"context"
	"fmt"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// pollSlot is one descriptor in the epoll set. Slots are reused, so each event carries the generation, which
// distinguishes a late event of a closed socket from an event of its successor.
type pollSlot struct {
	s          *watched // nil while the slot is free
	generation int32
}

// pollable is the owner of a descriptor in the epoll set.
type pollable interface {
	// signalled gets epoll events. It must not call handlers.
	signalled(events uint32)
	// drain handles input until none is left, the socket's limit per turn is reached or until has passed.
	// It always makes some progress, and reports whether input remains.
	drain(until time.Time) (more bool)
}

// watched is the loop's state of a pollable. It belongs to the loop goroutine.
type watched struct {
	owner       pollable
	fd          int
	slot        int32 // index in loop.slots
	queued      bool  // on a queue of the loop
	lowPriority bool  // uses loop.lowPriority instead of loop.ready
	closed      bool  // removed from the epoll set
}

// wakeSlot is the event id of wakeFD.
const wakeSlot = -1

// poll collects epoll events and passes them to their sockets. If no socket is queued and no post is
// pending, it waits for an event, the next timer or the next audit.
func (l *loop) poll(ctx context.Context) {
	wait := l.ready.len()+l.lowPriority.len() == 0
	var until time.Time // zero = no deadline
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

	l.audit.horizon = l.lastPoll
	n := l.pollNow()
	if n == 0 && wait {
		l.audit.idleUntil(until)
		idleSince := l.lastPoll
		l.waiter.wait(until, func() bool {
			n = l.pollNow()
			return n > 0
		})
		if l.caughtUp, l.audit.horizon = l.lastPoll, l.lastPoll; !until.IsZero() && until.Before(l.lastPoll) {
			l.audit.horizon = until
		}
		l.audit.woke()
		l.waited += l.lastPoll.Sub(idleSince)
	}
	for {
		for _, ev := range l.events[:n] {
			l.signalled(ev)
		}
		if n < len(l.events) {
			break
		}
		n = l.pollNow() // the buffer was full, so more events may be pending
	}
	l.count.wakeups.Add(1)
	l.mu.Lock()
	l.mu.sleeping = false
	l.mu.Unlock()
}

// pollNow reads events into l.events without waiting, and returns their number. The call takes about a
// microsecond, so it uses a raw system call that does not notify the runtime.
func (l *loop) pollNow() int {
	l.lastPoll = time.Now()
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
		l.useWakeFD(unix.SYS_READ, &b) // resets the eventfd; the value is irrelevant
		return
	}
	sl := l.slots[ev.Fd]
	if sl.s == nil || sl.generation != ev.Pad {
		return
	}
	sl.s.owner.signalled(ev.Events)
}

// enqueue adds the socket to its drain queue, unless it is already queued or closed.
func (l *loop) enqueue(s *watched) {
	if s.queued || s.closed {
		return
	}
	s.queued = true
	if s.lowPriority {
		l.lowPriority.add(s)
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
		l.slots = append(l.slots, pollSlot{})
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
