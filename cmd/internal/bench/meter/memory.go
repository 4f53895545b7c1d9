package meter

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"time"
)

// memory is the process's memory use at one moment, in bytes.
type memory struct {
	Resident int64 // anonymous resident memory, which excludes mapped files
	Heap     int64 // live on the Go heap
}

// TakeMemory measures memory after a garbage collection and after returning free pages to the kernel.
func TakeMemory() (memory, error) {
	runtime.GC()
	debug.FreeOSMemory()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	raw, err := os.ReadFile("/proc/self/smaps_rollup")
	if err != nil {
		return memory{}, fmt.Errorf("resident memory: %w", err)
	}
	sc := bufio.NewScanner(bytes.NewReader(raw))
	for sc.Scan() {
		f := bytes.Fields(sc.Bytes())
		if len(f) >= 2 && string(f[0]) == "Anonymous:" {
			kb, err := strconv.ParseInt(string(f[1]), 10, 64)
			return memory{Resident: kb << 10, Heap: int64(m.HeapAlloc)}, err
		}
	}
	return memory{}, fmt.Errorf("resident memory: no line for anonymous memory in smaps_rollup")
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
	raw, err := os.ReadFile(file)
	if err != nil {
		return ""
	}
	sc := bufio.NewScanner(bytes.NewReader(raw))
	for sc.Scan() {
		if k, v, ok := strings.Cut(sc.Text(), ":"); ok && strings.TrimSpace(k) == name {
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
