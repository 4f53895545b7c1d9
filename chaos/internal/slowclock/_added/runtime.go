package runtime

import (
	"internal/runtime/atomic"
	"unsafe"
)

// slowPage and slowPace have the layout of page and pace in package slowclock, which writes them.
type slowPage struct {
	changes int64
	stretch int64
	paces   [2]slowPace
}

type slowPace struct{ real, apparent, before, after int64 }

// slowClock is nil in a process that follows no clock file.
var slowClock *slowPage

func slowClockInit() {
	path := gogetenv("SLOW_CLOCK")
	if path == "" {
		return
	}
	const mapShared = 1
	name := append([]byte(path), 0)
	fd := open(&name[0], _O_RDONLY, 0)
	page, errno := mmap(nil, unsafe.Sizeof(slowPage{}), _PROT_READ, mapShared, fd, 0)
	if errno != 0 {
		throw("cannot map the file in SLOW_CLOCK")
	}
	closefd(fd)
	slowClock = (*slowPage)(page)
}

// slowed returns the apparent time at a real one.
//
//go:nosplit
func slowed(real int64) int64 {
	if slowClock == nil {
		return real
	}
	p := &slowClock.paces[atomic.Loadint64(&slowClock.changes)&1]
	factor := p.after
	if real < p.real {
		factor = p.before
	}
	return p.apparent + (real-p.real)/factor
}

// slowStretch is the factor on a sleep that begins now.
//
//go:nosplit
func slowStretch() int64 {
	if slowClock == nil {
		return 1
	}
	return atomic.Loadint64(&slowClock.stretch)
}

func slowedNow() (sec int64, nsec int32, mono int64) {
	sec, nsec, real := time_now()
	mono = slowed(real)
	wall := sec*1e9 + int64(nsec) - (real - mono)
	return wall / 1e9, int32(wall % 1e9), mono
}
