package meter

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"time"
)

// Memory is the process's memory use, or its growth, in bytes.
type Memory struct {
	Resident float64 // anonymous resident memory, which excludes mapped files
	Heap     float64 // live on the Go heap
}

// TakeMemory measures memory after a garbage collection and after returning free pages to the kernel.
func TakeMemory() Memory {
	runtime.GC()
	debug.FreeOSMemory()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return Memory{Resident: ProcBytes("/proc/self/smaps_rollup", "Anonymous"), Heap: float64(m.HeapAlloc)}
}

// Growth returns the change since m was taken.
func (m Memory) Growth() Memory {
	now := TakeMemory()
	return Memory{now.Resident - m.Resident, now.Heap - m.Heap}
}

// GCCycle returns the process CPU time of one full garbage collection. Nothing else may run in the
// process meanwhile. The runtime's own estimate includes the time that GC workers wait for a core,
// which dominates on a shared machine.
func GCCycle() time.Duration {
	runtime.GC() // excludes the caller's garbage
	from := ProcessCPU()
	const cycles = 10
	for range cycles {
		runtime.GC()
	}
	return (ProcessCPU() - from) / cycles
}

// GCCycles returns the number of collections so far.
func GCCycles() uint64 {
	s := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

// ProcField returns the value of a "name: value" line of a /proc file, or "" if there is none.
func ProcField(file, name string) string {
	raw, _ := os.ReadFile(file)
	for line := range strings.Lines(string(raw)) {
		if k, v, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(k) == name {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// ProcBytes is ProcField for a size in kB. It returns 0 if there is none.
func ProcBytes(file, name string) float64 {
	kb, _ := strconv.ParseFloat(strings.TrimSuffix(ProcField(file, name), " kB"), 64)
	return kb * 1024
}
