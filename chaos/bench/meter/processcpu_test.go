package meter

import (
	"io"
	"runtime/pprof"
	"testing"
	"time"
)

// Rates divide by such differences, so none may be zero.
func TestProcessCPUAdvancesDuringAProfile(t *testing.T) {
	if err := pprof.StartCPUProfile(io.Discard); err != nil {
		t.Fatal(err)
	}
	defer pprof.StopCPUProfile()
	for i := range 200 {
		before := ProcessCPU()
		for began := time.Now(); time.Since(began) < 50*time.Microsecond; {
		}
		if used := ProcessCPU() - before; used <= 0 {
			t.Fatalf("step %d used %v", i, used)
		}
	}
}
