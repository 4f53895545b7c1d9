package state

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// limitedState has the members a and b, of which b has memory for two ranks.
func limitedState(t *testing.T, protocol int) (_ *State, apply func(Command) error) {
	s := New()
	apply = func(c Command) error { return s.Apply(s.index+1, c).Err() }
	err := errors.Join(
		apply(Command{Bootstrap: &BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}, Protocol: protocol}),
		apply(Command{Introduce: &Member{Name: "a", ServerID: "a", Boot: 1}}),
		apply(Command{Introduce: &Member{Name: "b", ServerID: "b", Boot: 1}}),
	)
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range []RankLimit{{"a", 9}, {"b", 2}} {
		if err := apply(Command{RankLimit: &l}); (err == nil) != (protocol >= Protocol15) {
			t.Fatalf("a limit at protocol %d: %v", protocol, err)
		}
	}
	return s, apply
}

func TestSmallestMemberLimitsTheRanks(t *testing.T) {
	s, apply := limitedState(t, Protocol15)
	expect := func(what string, c Command, want error) {
		t.Helper()
		err := apply(c)
		if !errors.Is(err, want) || want == catalog.ErrExhausted && !strings.HasPrefix(err.Error(), "node b has no memory") {
			t.Fatalf("%s: got %v, want %v", what, err, want)
		}
	}
	expect("the first worker", registerWorker(0, true), nil)
	source := s.catalog.SourceOf("0", 0)
	expect("a discovered rank", Command{Discover: &Discover{source, 1}}, nil)

	expect("a further worker", registerWorker(1, true), catalog.ErrExhausted)
	expect("a further discovered rank", Command{Discover: &Discover{source, 2}}, catalog.ErrExhausted)
	expect("a repeated registration", registerWorker(0, true), catalog.ErrConflict)
	changed, discovered := registerWorker(0, true), registerWorker(0, true)
	changed.Register.ModelPath = "/weights"
	discovered.Register.Rank = 1
	expect("a change in place", changed, nil)
	expect("registering the discovered rank", discovered, nil)
	expect("an engine's restart", Command{NewIncarnation: &NewIncarnation{Worker: "0", Incarnation: source}}, nil)

	expect("the small member's restart", Command{Introduce: &Member{Name: "b", ServerID: "b", Boot: 2}}, nil)
	expect("a further worker after it", registerWorker(1, true), catalog.ErrExhausted)
	expect("a removal", Command{Unregister: &Unregister{catalog.Unregistration{Worker: "0", Model: "m"}}}, nil)
	expect("a replacement", registerWorker(1, true), nil)
	expect("another one", registerWorker(2, true), nil)
	expect("the small member's removal", Command{Remove: new("b")}, nil)
	expect("a further worker without it", registerWorker(3, true), nil)
}

func TestRankIsReplacedBeyondTheLimit(t *testing.T) {
	s, apply := limitedState(t, Protocol15)
	if err := apply(registerWorker(0, true)); err != nil {
		t.Fatal(err)
	}
	old := s.catalog.SourceOf("0", 0)
	err := errors.Join(
		apply(Command{Discover: &Discover{old, 1}}),
		apply(Command{DrainWorker: &catalog.Drain{Worker: "0", By: 1}}),
		apply(Command{RankLimit: &RankLimit{"b", 1}}),
	)
	moved := registerWorker(0, true)
	moved.Register.Endpoint = "tcp://moved:1"
	moved.Register.Replaces = old
	if err := errors.Join(err, apply(moved)); err != nil {
		t.Fatal(err)
	}
	w, _ := s.View().Catalog.Worker("0")
	if len(w.Ranks) != 1 || w.Ranks[0].Endpoint != "tcp://moved:1" || w.Ranks[0].Incarnation != s.index || w.Drainers != 1 {
		t.Errorf("the worker is %+v, want one new incarnation at the new endpoint, still drained", w)
	}
	if _, assigned := s.assignments.get(old); assigned || s.unassigned[old] || s.catalog.HasSource(old) {
		t.Error("the old source remains")
	}
	if got := s.View().ToPurge["b"]; len(got) != 2 {
		t.Errorf("a member is to purge %v, want both old slots", got)
	}
	if err := apply(moved); !errors.Is(err, catalog.ErrConflict) {
		t.Errorf("a late replacement: %v, want a conflict", err)
	}
}

// The fixture is the image of limitedState with two workers. Before protocol 15, an image has no limit.
func TestImageOfFormat9(t *testing.T) {
	imageAt := func(protocol int) []byte {
		s, apply := limitedState(t, protocol)
		registerErr := errors.Join(apply(registerWorker(0, true)), apply(registerWorker(1, true)))
		image, err := s.Snapshot()
		if err := errors.Join(registerErr, err); err != nil {
			t.Fatal(err)
		}
		return image
	}
	fixture, err := os.ReadFile("testdata/image-9.msgpack")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		image  []byte
		format int
		want   error
	}{{fixture, 9, catalog.ErrExhausted}, {imageAt(Protocol15), 9, catalog.ErrExhausted}, {imageAt(Protocol14), 9, nil}} {
		var header struct{ Format int }
		restored, err := Restore(c.image)
		if err := errors.Join(err, msgpack.Unmarshal(c.image, &header)); err != nil {
			t.Fatal(err)
		}
		if err := restored.Apply(restored.index+1, registerWorker(2, true)).Err(); !errors.Is(err, c.want) || header.Format != c.format {
			t.Errorf("a third worker after an image of format %d: %v; want format %d and %v", header.Format, err, c.format, c.want)
		}
	}
}
