package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

func TestDrainWorker(t *testing.T) {
	s, apply := stripeLog(t)
	drain := func(by catalog.Drainers, undo bool) error {
		return apply(Command{DrainWorker: &catalog.Drain{Worker: "0", By: by, Undo: undo}})
	}
	expect := func(s *State, err error, want catalog.Drainers) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		if w, ok := s.View().Catalog.Worker("0"); !ok || w.Drainers != want {
			t.Fatalf("worker %+v, want drainers %d", w, want)
		}
	}
	imageOf := func(format int) []byte {
		t.Helper()
		var header struct{ Format int }
		image, err := s.Snapshot()
		if err = errors.Join(err, msgpack.Unmarshal(image, &header)); err != nil || header.Format != format {
			t.Fatalf("image of format %d, want %d: %v", header.Format, format, err)
		}
		return image
	}
	expect(s, apply(registerWorker(0, true)), 0)
	if err := drain(catalog.ByOperator, false); !errors.Is(err, ErrRefused) {
		t.Fatalf("a drain before protocol 9: %v", err)
	}
	expect(s, apply(Command{RaiseProtocol: new(Protocol9), Boots: []uint64{1, 1, 1}}), 0)
	imageOf(imageFormat)

	before, _ := s.View().Catalog.Worker("0")
	const both = catalog.ByOperator | catalog.ByDiscovery
	expect(s, errors.Join(drain(catalog.ByOperator, false), drain(catalog.ByDiscovery, false), drain(catalog.ByDiscovery, false)), both)
	if after, _ := s.View().Catalog.Worker("0"); after.Ranks[0] != before.Ranks[0] {
		t.Errorf("the drain changed the rank from %+v to %+v", before.Ranks[0], after.Ranks[0])
	}
	fixture, err := os.ReadFile("testdata/image-3.msgpack")
	if err != nil {
		t.Fatal(err)
	}
	for _, image := range [][]byte{imageOf(imageFormat), fixture} {
		restored, err := Restore(image)
		expect(restored, err, both)
	}

	expect(s, errors.Join(apply(Command{Assign: &Assign{Source: s.View().Catalog.Sources()[0].ID, Node: "b"}}),
		apply(Command{NewIncarnation: &NewIncarnation{Worker: "0", Incarnation: before.Ranks[0].Incarnation}})), both)
	expect(s, drain(catalog.ByDiscovery, true), catalog.ByOperator)
	if err := apply(Command{Unregister: &Unregister{catalog.Unregistration{Worker: "0", Model: "m"}}}); err != nil {
		t.Fatal(err)
	}
	if err := drain(catalog.ByOperator, false); !errors.Is(err, catalog.ErrNotFound) {
		t.Errorf("a drain of an unknown worker: %v", err)
	}
	expect(s, apply(registerWorker(0, true)), 0)
}
