package state

import (
	"errors"
	"testing"

	"github.com/vmihailenco/msgpack/v5"
)

// Before protocol 9 the state equals that of a member that does not know the field.
func TestNoFullReportsNeedsProtocol9(t *testing.T) {
	s, apply := stripeLog(t)
	register := func(n int, want bool, format int) {
		t.Helper()
		c := registerWorker(n, true)
		c.Register.NoFullReports = true
		err := apply(c)
		image, snapshotErr := s.Snapshot()
		restored, restoreErr := Restore(image)
		var header struct{ Format int }
		if err := errors.Join(err, snapshotErr, restoreErr, msgpack.Unmarshal(image, &header)); err != nil {
			t.Fatal(err)
		}
		if w, _ := restored.View().Catalog.Worker(c.Register.Worker); w.Ranks[0].NoFullReports != want || header.Format != format {
			t.Errorf("image of format %d with %+v, want format %d and NoFullReports %v", header.Format, w.Ranks[0], format, want)
		}
	}
	register(0, false, 2)
	if err := apply(Command{RaiseProtocol: new(Protocol9), Boots: []uint64{1, 1, 1}}); err != nil {
		t.Fatal(err)
	}
	register(1, true, 3)
}

// An older member would read a Dynamo worker as an engine, so its image has a format that they refuse.
func TestImageWithADynamoWorkerHasFormat4(t *testing.T) {
	s, apply := stripeLog(t)
	c := registerWorker(0, true)
	c.Register.Worker, c.Register.DynamoPublisher = "7", 1<<63
	err := apply(c)
	image, snapshotErr := s.Snapshot()
	restored, restoreErr := Restore(image)
	var header struct{ Format int }
	if err := errors.Join(err, snapshotErr, restoreErr, msgpack.Unmarshal(image, &header)); err != nil {
		t.Fatal(err)
	}
	if w, _ := restored.View().Catalog.Worker("7"); w.Ranks[0].DynamoPublisher != 1<<63 || header.Format != 4 {
		t.Errorf("image of format %d with %+v", header.Format, w.Ranks[0])
	}
}
