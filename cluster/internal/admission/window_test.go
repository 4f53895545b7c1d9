package admission

import (
	"testing"
	"time"
)

// The receiver acknowledges every 25 ms what a path of the given speed has carried.
func TestWindowFillsAPathWithoutALongQueue(t *testing.T) {
	const size, run = 32 << 10, 10 * time.Second
	for _, bytesPerMs := range []int{2_000, 12_000, 100_000} {
		var w Window
		sent, carried, longest := 0, 0, 0
		for now := time.Duration(0); now < run; now += time.Millisecond {
			if now%(25*time.Millisecond) == 0 {
				w.OnAck(now, uint64(carried/size))
			}
			for w.Open(6 << 20) {
				sent += size
				w.OnSend(now, uint64(sent/size), size)
			}
			carried = min(sent, carried+bytesPerMs)
			longest = max(longest, (sent-carried)/bytesPerMs)
		}
		if used := float64(carried) / float64(bytesPerMs) / float64(run.Milliseconds()); used < 0.7 || longest > 70 {
			t.Errorf("%d bytes per ms: %.2f of it is used, with a queue of up to %d ms", bytesPerMs, used, longest)
		}
	}
}

func TestWindowGrowsOnALongPath(t *testing.T) {
	var w Window
	var sent uint64
	for now := time.Duration(0); now < 3*time.Second; now += 200 * time.Millisecond {
		for w.OnAck(now, sent); w.Open(1 << 20); sent++ {
			w.OnSend(now, sent+1, 32<<10)
		}
	}
	if w.bytes < 1<<20 {
		t.Errorf("%d bytes are in flight", w.bytes)
	}
}
