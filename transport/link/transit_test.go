package link

import (
	"testing"
	"time"
)

func TestBurstThatEndsFreshCountsAsLate(t *testing.T) {
	const second = clock(time.Second)
	var tr transit
	tr.note(10*second, 1, 50*second)
	tr.note(13*second, 1, 53*second)
	tr.note(14*second, 2, 7*second)
	if at := tr.lateAt.Load(); at != 0 {
		t.Errorf("silence or a restart counts as late at %v", time.Duration(at))
	}
	tr.note(17*second, 2, 8*second)
	tr.note(17*second, 2, 10*second)
	if at, delay := clock(tr.lateAt.Load()), tr.delay.Load(); at != 17*second || delay != 0 {
		t.Errorf("after a burst: late at %v, delay %v", at, time.Duration(delay))
	}
}
