// Package slowclock builds programs whose clocks and sleeps a benchmark can slow down or stop. Releases never use it.
//
// To a process whose clocks run K times slower, a load looks K times as large, and a K-th of a core like a whole one.
// Two cores can so show what many nodes with whole cores would spend. A mere CPU quota shows mostly their timers.
//
// The kernel's timers, the network and the processor's caches are not slowed. Work also seems to take a K-th of its
// time, so less of it is batched than on a busy core, and latencies mean nothing.
package slowclock

import (
	"fmt"
	"os"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// MaxFactor keeps the runtime's stretched sleeps within their integers.
	MaxFactor = 1000
	// stopped is the factor of a stopped clock. It still advances, so that no duration is zero.
	stopped = 100_000
	// notice is the time from the publication of a change until it applies. A process that read the earlier pace
	// after that would see its clock go back.
	notice = 100 * time.Millisecond
)

// page is the content of the file that the processes map. _added/runtime.go has the same layout.
type page struct {
	changes atomic.Int64 // paces[changes%2] is current
	stretch atomic.Int64 // the factor on sleeps
	paces   [2]pace
}

// pace is a point of both clocks, in monotonic nanoseconds, with the factors before and after it.
type pace struct{ real, apparent, before, after int64 }

func (p *pace) apparentAt(real int64) int64 {
	if real < p.real {
		return p.apparent + (real-p.real)/p.before
	}
	return p.apparent + (real-p.real)/p.after
}

// Clock is the time of some processes. Only Now and Env are safe for concurrent use.
type Clock struct {
	path   string
	mapped []byte
	page   *page
}

// Create returns a clock that runs in real time, in a new file.
func Create(path string) (*Clock, error) {
	size := int(unsafe.Sizeof(page{}))
	if err := os.WriteFile(path, make([]byte, size), 0o644); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	mapped, err := unix.Mmap(int(file.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	c := &Clock{path: path, mapped: mapped, page: (*page)(unsafe.Pointer(&mapped[0]))}
	c.page.paces[0] = pace{before: 1, after: 1}
	c.page.stretch.Store(1)
	return c, nil
}

// Close releases the mapping. The processes keep the latest pace.
func (c *Clock) Close() error { return unix.Munmap(c.mapped) }

// Env returns the environment variable that makes a program from Build follow the clock.
func (c *Clock) Env() string { return "SLOW_CLOCK=" + c.path }

// Now returns the wall time that the processes see.
func (c *Clock) Now() time.Time {
	real := monotonic()
	return time.Now().Round(0).Add(time.Duration(c.current().apparentAt(real) - real))
}

// Slow makes the clock run factor times slower than real time, and returns when that applies. A sleep in progress
// keeps its length, so a lower factor than before delays some timers once.
func (c *Clock) Slow(factor int) {
	c.change(int64(factor))
	c.page.stretch.Store(int64(factor))
}

// Stop stops the clock until the next Slow. The processes then see no pause in a load that stops with it.
func (c *Clock) Stop() { c.change(stopped) }

func (c *Clock) current() *pace { return &c.page.paces[c.page.changes.Load()%2] }

func (c *Clock) change(factor int64) {
	old := c.current()
	at := monotonic() + int64(notice)
	c.page.paces[(c.page.changes.Load()+1)%2] = pace{real: at, apparent: old.apparentAt(at), before: old.after, after: factor}
	c.page.changes.Add(1)
	time.Sleep(notice)
}

// monotonic reads the runtime's clock, which all processes of a machine share.
func monotonic() int64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // this clock always exists
	return now.Nano()
}
