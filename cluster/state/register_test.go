package state

import (
	"errors"
	"testing"
)

// Before protocol 9 the state equals that of a member that does not know the field.
func TestNoFullReportsNeedsProtocol9(t *testing.T) {
	s, apply := stripeLog(t)
	register := func(n int, want bool) {
		t.Helper()
		c := registerWorker(n, true)
		c.Register.NoFullReports = true
		err := apply(c)
		image, snapshotErr := s.Snapshot()
		restored, restoreErr := Restore(image)
		if err := errors.Join(err, snapshotErr, restoreErr); err != nil {
			t.Fatal(err)
		}
		if w, _ := restored.View().Catalog.Worker(c.Register.Worker); w.Ranks[0].NoFullReports != want {
			t.Errorf("image with %+v, want NoFullReports %v", w.Ranks[0], want)
		}
	}
	register(0, false)
	if err := apply(Command{RaiseProtocol: new(Protocol9), Boots: []uint64{1, 1, 1}}); err != nil {
		t.Fatal(err)
	}
	register(1, true)
}

func TestImageKeepsADynamoWorker(t *testing.T) {
	s, apply := stripeLog(t)
	c := registerWorker(0, true)
	c.Register.Worker, c.Register.DynamoPublisher = "7", 1<<63
	err := apply(c)
	image, snapshotErr := s.Snapshot()
	restored, restoreErr := Restore(image)
	if err := errors.Join(err, snapshotErr, restoreErr); err != nil {
		t.Fatal(err)
	}
	if w, _ := restored.View().Catalog.Worker("7"); w.Ranks[0].DynamoPublisher != 1<<63 {
		t.Errorf("image with %+v", w.Ranks[0])
	}
}
