package runner

import (
	"fmt"
	"os"
	"time"

	"github.com/kvcluster/kvcluster/chaos/run/internal/check"
)

const (
	stallEvery = 200 * time.Millisecond
	minStall   = 10 * time.Millisecond
)

// measureStalls records the time that the machine withheld from the cluster in each period: how
// late the timer was, or the longest that a thread of a node or of this process waited for a core.
// A node that is paused, blocked or asleep does not wait for a core.
func (t *traffic) measureStalls() {
	var previous map[string]time.Duration
	for t.ctx.Err() == nil {
		due := t.Now() + stallEvery
		time.Sleep(stallEvery)
		stalled := t.Now() - due
		waits := map[string]time.Duration{}
		readWaits(os.Getpid(), waits)
		for _, n := range t.running() {
			readWaits(n.PID, waits)
		}
		for thread, wait := range waits {
			if before, known := previous[thread]; known {
				stalled = max(stalled, wait-before)
			}
		}
		if previous = waits; stalled >= minStall {
			now := t.Now()
			t.record(func() { t.h.Stalls = addStall(t.h.Stalls, check.Stall{From: now - stalled, To: now}) })
		}
	}
}

// readWaits adds each thread's total time in the kernel's run queue. It skips threads that have exited.
func readWaits(pid int, waits map[string]time.Duration) {
	dir := fmt.Sprintf("/proc/%d/task/", pid)
	threads, _ := os.ReadDir(dir)
	for _, thread := range threads {
		var ran, waited int64
		text, _ := os.ReadFile(dir + thread.Name() + "/schedstat")
		if _, err := fmt.Sscan(string(text), &ran, &waited); err == nil {
			waits[thread.Name()] = time.Duration(waited)
		}
	}
}

// addStall appends the latest stall and merges it with those that it overlaps.
func addStall(stalls []check.Stall, s check.Stall) []check.Stall {
	for n := len(stalls); n > 0 && stalls[n-1].To >= s.From; n-- {
		s.From, stalls = min(s.From, stalls[n-1].From), stalls[:n-1]
	}
	return append(stalls, s)
}
