package meter

import (
	"time"

	"golang.org/x/sys/unix"
)

// AllowedCPUs returns the cores that the process may use.
func AllowedCPUs() []int {
	var all unix.CPUSet
	if unix.SchedGetaffinity(0, &all) != nil {
		return nil
	}
	var out []int
	for cpu := 0; len(out) < all.Count(); cpu++ {
		if all.IsSet(cpu) {
			out = append(out, cpu)
		}
	}
	return out
}

// PinThread pins the calling thread to the n-th allowed core. The goroutine must stay locked to the
// thread until it exits. If there are too few cores or pinning is forbidden, the thread stays
// unpinned, which only widens the spread of the figures.
func PinThread(n int) {
	cpus := AllowedCPUs()
	if n >= len(cpus) {
		return
	}
	var one unix.CPUSet
	one.Set(cpus[n])
	_ = unix.SchedSetaffinity(0, &one) // not allowed in some containers
}

// Nap blocks the calling thread for d. time.Sleep cannot wait for less than a millisecond, because an
// idle runtime waits in epoll, whose timeout is in milliseconds.
func Nap(d time.Duration) {
	ts := unix.NsecToTimespec(int64(d))
	_ = unix.Nanosleep(&ts, nil) // a signal may end it early; callers check the clock
}
