package report

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"

	"github.com/kvcluster/kvcluster/chaos/bench/meter"
)

// Host names the machine of a measurement.
type Host struct {
	CPU    string  `json:"cpu"`
	Cores  int     `json:"cores"`
	MHz    float64 `json:"mhz"`
	Memory int64   `json:"memory_bytes"`
	Kernel string  `json:"kernel"`
	Go     string  `json:"go"`
	Load   float64 `json:"load_1m"` // load average at the start
}

// ThisHost describes this machine. Fields that /proc does not provide stay empty.
func ThisHost() Host {
	h := Host{Cores: runtime.NumCPU(), Go: runtime.Version() + " " + runtime.GOARCH}
	h.CPU = meter.ProcField("/proc/cpuinfo", "model name")
	h.MHz, _ = strconv.ParseFloat(meter.ProcField("/proc/cpuinfo", "cpu MHz"), 64)
	h.Memory = int64(meter.ProcBytes("/proc/meminfo", "MemTotal"))
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	h.Kernel = strings.TrimSpace(string(kernel))
	load, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscan(string(load), &h.Load)
	return h
}

// String describes the host in one line.
func (h Host) String() string {
	return fmt.Sprintf("%s, %d cores, %.0f GiB, Linux %s, %s, load %.1f", h.CPU, h.Cores, float64(h.Memory)/(1<<30), h.Kernel, h.Go, h.Load)
}
