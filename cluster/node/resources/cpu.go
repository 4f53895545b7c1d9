package resources

import (
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// CPUTime returns the CPU time that this process has used.
func CPUTime() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t) // fails only for an unknown clock
	return time.Duration(t.Nano())
}

// Cores returns the cores that this process may use. A CPU quota can be below GOMAXPROCS, which is rounded up.
func Cores() float64 {
	return min(float64(min(ConfiguredThreads(), runtime.NumCPU())), cpuQuota(os.DirFS("/")))
}

// CPUMeter returns a transport.CPUMeter that reads no file. It takes the result of Cores, and reports fewer while
// AdaptThreads has found that the process does not get them.
func CPUMeter(cores float64) func() (time.Duration, float64) {
	return func() (time.Duration, float64) { return CPUTime(), min(cores, float64(runtime.GOMAXPROCS(0))) }
}

// cpuQuota returns the lowest quota of this process's cgroup and its ancestors in cores, or infinity.
func cpuQuota(root fs.FS) float64 {
	cores := math.Inf(1)
	for _, dir := range cgroupDirs(root, "cpu") {
		var text []byte
		for _, file := range []string{"cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"} { // v2 has both numbers in one file
			part, _ := fs.ReadFile(root, path.Join(dir, file))
			text = append(text, part...)
		}
		var quota, period float64
		if _, err := fmt.Sscan(string(text), &quota, &period); err == nil && quota > 0 {
			cores = min(cores, quota/period)
		}
	}
	return cores
}
