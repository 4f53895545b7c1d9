package zmq_test

import (
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/transport/zmq"
)

// A failover posts a function for each of its streams. The loop's other work must not wait for all of them.
func TestBurstOfPostsYieldsAndKeepsItsOrder(t *testing.T) {
	network, err := zmq.New(zmq.Config{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { network.Close() })
	l := startLoop(t, network)

	const posts = 100
	var order []int
	beforeTimer := -1
	done := make(chan struct{})
	l.Post(func() {
		for i := range posts {
			l.Post(func() {
				if i == 0 {
					l.AfterFunc(0, func() { beforeTimer = len(order) })
					l.Post(func() { close(done) })
				}
				order = append(order, i)
				time.Sleep(time.Millisecond)
			})
		}
	})
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("the posted functions did not run")
	}
	if len(order) != posts || !slices.IsSorted(order) || beforeTimer < 1 || beforeTimer > posts/2 {
		t.Errorf("the timer ran after %d of %v", beforeTimer, order)
	}
}
