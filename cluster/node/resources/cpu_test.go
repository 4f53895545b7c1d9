package resources

import (
	"math"
	"runtime"
	"testing"
	"testing/fstest"
)

func TestCPUQuota(t *testing.T) {
	const self, v2, v1 = "proc/self/cgroup", "sys/fs/cgroup/", "sys/fs/cgroup/cpu/"
	for want, files := range map[float64]map[string]string{
		0.5:         {self: "0::/a/b\n", v2 + "a/b/cpu.max": "max 100000\n", v2 + "a/cpu.max": "50000 100000\n"},
		1.5:         {self: "3:cpu,cpuacct:/a\n", v1 + "cpu.cfs_quota_us": "150000\n", v1 + "cpu.cfs_period_us": "100000\n"},
		math.Inf(1): {self: "3:cpu:/\n", v1 + "cpu.cfs_quota_us": "-1\n", v1 + "cpu.cfs_period_us": "100000\n"},
	} {
		root := fstest.MapFS{}
		for name, text := range files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := cpuQuota(root); got != want {
			t.Errorf("%v: got %v, want %v", files, got, want)
		}
	}
}

func TestCPUMeterReportsTheLowerOfQuotaAndThreads(t *testing.T) {
	for allowed, want := range map[float64]float64{0.5: 0.5, 1 << 20: float64(runtime.GOMAXPROCS(0))} {
		if used, cores := CPUMeter(allowed)(); used <= 0 || cores != want {
			t.Errorf("with %v cores allowed: %v used of %v cores, want %v", allowed, used, cores, want)
		}
	}
}
