// Package replay makes a testing/synctest bubble follow a seed, so that a run can be repeated exactly.
//
// That needs a test binary from Build, which lays patches over a few files of Go's runtime (patches.go). It changes
// neither the toolchain nor the repository. In any other binary, Run only calls its function.
//
// A run repeats for one commit, release of Go and kind of CPU. The binary has one thread for goroutines and preempts
// none, so it finds no data races, and a goroutine that spins stops the whole process.
package replay

import (
	crand "crypto/rand"
	"encoding/binary"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"sync"
)

// memoryLimit is the heap at which a run collects garbage after all. Most schedules allocate less than a tenth of it.
const memoryLimit = 4 << 30

// The calls of the patched runtime. Only Build adds the file that sets them.
var (
	begin func(seed uint64)
	end   func() (switches uint64)
)

// oneRun serializes the runs, because the runtime has one seed.
var oneRun sync.Mutex

// Enabled reports whether this binary comes from Build.
func Enabled() bool { return begin != nil }

// Trace describes a run.
type Trace struct {
	Exact    bool   // the same seed repeats it
	Switches uint64 // between its goroutines
}

// Run calls bubble, which must run one synctest bubble. No other goroutine of the program may run meanwhile.
func Run(seed uint64, bubble func()) (trace Trace) {
	if !Enabled() {
		bubble()
		return Trace{}
	}
	oneRun.Lock()
	defer oneRun.Unlock()

	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	system := crand.Reader
	crand.Reader = rand.NewChaCha8(key)
	defer func() { crand.Reader = system }()

	// A collection reorders goroutines, so it takes place between runs. Two of them empty every sync.Pool.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(memoryLimit))
	runtime.GC()
	runtime.GC()
	runtime.Gosched() // finalizers run now
	before := collections()

	begin(seed)
	defer func() { // also if the bubble fails its test
		trace.Switches = end()
		trace.Exact = collections() == before
	}()
	bubble()
	return trace
}

func collections() int64 {
	var stats debug.GCStats
	debug.ReadGCStats(&stats)
	return stats.NumGC
}
