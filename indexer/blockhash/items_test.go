package blockhash

import (
	"syscall"
	"testing"
	"time"
)

// An event may have an item in every block. Hashing must take linear time in the number of items.
func TestManyItems(t *testing.T) {
	const n = 60_000
	c := Content{Tokens: make([]uint32, 4*n), BlockSize: 4, Window: 4}
	for i := range n {
		c.Multimodal = append(c.Multimodal, Item{Block: i, Hash: uint64(i % 2)})
	}
	start := processCPU(t)
	got := c.AppendLocals(nil, Seed)
	if took := processCPU(t) - start; took > 2*time.Second { // a quadratic scan takes about 6 s
		t.Errorf("%v for %d blocks", took, n)
	}
	for i := range got {
		if got[i] != got[i%2] || got[0] == got[1] {
			t.Fatalf("block %d has another hash than one with the same item", i)
		}
	}
}

func processCPU(t *testing.T) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
