package main

import (
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

func TestTimerSlack(t *testing.T) {
	runtime.LockOSThread() // never unlocked, so the thread exits with this goroutine
	if got, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || got != 1_000_000 {
		t.Errorf("timers of a thread may be late by %d ns, want a million (%v)", got, err)
	}
}
