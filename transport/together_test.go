package transport

import (
	"testing"
	"time"
)

// From any starting time, UntilTogether leads to the next multiple of the period.
func TestUntilTogether(t *testing.T) {
	const every = 7 * time.Second / 3
	last := time.Unix(1e9, 0)
	for now := last; now.Before(last.Add(time.Minute)); now = now.Add(123 * time.Millisecond) {
		d := UntilTogether(now, every)
		if d <= 0 || d > every {
			t.Fatalf("%v: in %v", now, d)
		}
		if at := now.Add(d); at.UnixNano()%int64(every) != 0 {
			t.Fatalf("%v: at %v", now, at)
		}
	}
}
