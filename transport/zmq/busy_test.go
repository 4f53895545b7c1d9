package zmq

import (
	"context"
	"testing"
	"time"
)

func TestBusyTimeCountsWorkButNotWaits(t *testing.T) {
	const period = 20 * time.Millisecond
	n, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	l, err := n.NewLoop("busy")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	began := time.Now()
	var idleThenStop func()
	idleThenStop = func() { // a slow machine may need several rounds to wait at all
		if time.Since(began)-l.Stats().Busy >= 2*period || time.Since(began) > 10*time.Second {
			cancel()
		}
		l.AfterFunc(period, idleThenStop)
	}
	l.Post(func() {
		time.Sleep(period)
		l.AfterFunc(period, idleThenStop)
	})
	err = l.Run(ctx)
	if busy, wall := l.Stats().Busy, time.Since(began); err != nil || busy < period || busy > wall-2*period {
		t.Errorf("busy for %v of %v: %v", busy, wall, err)
	}
}
