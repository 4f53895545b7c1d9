package tree

import (
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// A blocked fault handler hangs one lane in the middle of a frame.
func TestProgressOfAHungLane(t *testing.T) {
	entered, release := make(chan struct{}), make(chan struct{})
	x, err := Open(Config{Lanes: 2, OnFault: func(indexer.Header, error) { close(entered); <-release }})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	w := x.NewWriter()
	defer w.Close()
	awaitIdle := func(lane int) indexer.Progress {
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
			if p := x.AppendProgress(nil)[lane]; p.Idle {
				return p
			}
		}
		t.Errorf("lane %d does not become idle", lane)
		return indexer.Progress{}
	}
	var b indexer.FrameBuilder
	b.Reset(indexer.Header{Incarnation: 1})
	b.Drop(indexer.Device, indexer.MakeRange(1<<20, 0, 1))
	if err := w.Write(b.Frame()); err != nil {
		t.Fatal(err)
	}
	<-entered
	lane := laneOf(0, 0, 0, 2)
	hung := x.AppendProgress(nil)[lane]
	awaitIdle(1 - lane)
	if now := x.AppendProgress(nil)[lane]; hung.Idle || now != hung {
		t.Errorf("a hung lane reports %+v, then %+v", hung, now)
	}
	close(release)
	if now := awaitIdle(lane); now.Steps == hung.Steps {
		t.Errorf("a lane that moved on still reports %d steps", now.Steps)
	}
}
