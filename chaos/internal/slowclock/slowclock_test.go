package slowclock

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestProgramFollowsTheClock(t *testing.T) {
	testtier.Long.Require(t)
	const factor, sleep = 10, 100 * time.Millisecond
	program := filepath.Join(t.TempDir(), "sleeper")
	if err := Build(t.Context(), "../../..", "./chaos/internal/slowclock/testdata/sleeper", program); err != nil {
		t.Fatal(err)
	}
	clock, err := Create(program + ".clock")
	if err != nil {
		t.Fatal(err)
	}
	defer clock.Close()
	clock.Stop()
	clock.Slow(factor)

	cmd := exec.CommandContext(t.Context(), program)
	cmd.Env = []string{clock.Env()}
	began, before := time.Now(), clock.Now()
	out, err := cmd.Output()
	if took := time.Since(began); err != nil || took < factor*sleep {
		t.Fatalf("a sleep of %v took %v: %v", sleep, took, err)
	}
	nanoseconds, _ := strconv.ParseInt(string(out), 10, 64)
	if seen := time.Unix(0, nanoseconds); seen.Before(before) || seen.After(clock.Now().Add(sleep/2)) {
		t.Errorf("the program saw %v, and the clock went from %v to %v", seen, before, clock.Now())
	}
}

func TestChangeOfPaceKeepsTheTime(t *testing.T) {
	clock, err := Create(filepath.Join(t.TempDir(), "clock"))
	if err != nil {
		t.Fatal(err)
	}
	defer clock.Close()
	for _, change := range []func(){func() { clock.Slow(32) }, clock.Stop, func() { clock.Slow(2) }} {
		old := *clock.current()
		change()
		now := clock.current()
		for _, at := range []int64{now.real - int64(notice), now.real} {
			if step := now.apparentAt(at) - old.apparentAt(at); step < -1 || step > 1 {
				t.Errorf("from %+v to %+v, the time steps by %d ns", old, now, step)
			}
		}
	}
}
