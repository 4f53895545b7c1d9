package state

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/shard"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// stripeLog has members a, b and c, and one partition on a.
func stripeLog(t *testing.T) (s *State, apply func(Command) error) {
	s = New()
	apply = func(c Command) error { return s.Apply(s.Index()+1, c).Err() }
	err := apply(Command{Bootstrap: &BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}})
	for _, name := range []string{"a", "b", "c"} {
		err = errors.Join(err, apply(Command{Introduce: &Member{Name: name, ServerID: name, Boot: 1}}))
	}
	if err = errors.Join(err, apply(beginMove(Move{To: "a"}))); err != nil {
		t.Fatal(err)
	}
	return s, apply
}

func beginMove(m Move) Command { return Command{Begin: &Begin{Moves: []Move{m}}} }

func only(stripes shard.StripeSet) shard.StripeSet { return ^stripes }

func registerWorker(n int, even bool) Command {
	return Command{Register: &Registration{Node: "a", EvenStripes: even, Registration: catalog.Registration{
		Worker: fmt.Sprint(n), Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: fmt.Sprint("tcp://w:", n),
	}}}
}

func TestMovesOfStripes(t *testing.T) {
	s, apply := stripeLog(t)
	for i, step := range []struct {
		c  Command
		ok bool
	}{
		{beginMove(Move{To: "b", Drop: "a", Except: only(3)}), true},
		{beginMove(Move{To: "b", Except: only(6)}), false},            // b owns stripe 1
		{beginMove(Move{To: "c", Drop: "a", Except: only(6)}), false}, // a does not
		{beginMove(Move{Drop: "b", Except: only(1)}), false},          // the last replica
		{beginMove(Move{To: "c", Except: only(0)}), false},
		{Command{Introduce: &Member{Name: "b", ServerID: "b", Boot: 2}}, true},
		{beginMove(Move{To: "b", Except: only(1)}), false}, // stripe 1 would become ready without a resync
		{beginMove(Move{To: "b", Except: only(3)}), true},
		{beginMove(Move{To: "a", Drop: "b", Except: only(3)}), true},
	} {
		if err := apply(step.c); (err == nil) != step.ok {
			t.Fatalf("step %d: %v", i, err)
		}
	}
	if got := s.View().Owners[0]; !slices.Equal(got, []Owner{{Name: "a", Boot: 1}}) {
		t.Errorf("after narrowing: %v", got)
	}
	// With a source, jobs stay open.
	if err := errors.Join(apply(registerWorker(0, true)), apply(beginMove(Move{To: "b", Except: only(1)})), apply(beginMove(Move{To: "c", Except: only(2)}))); err != nil {
		t.Errorf("jobs on different stripes: %v", err)
	}
	if err := apply(beginMove(Move{To: "c", Except: only(1)})); !errors.Is(err, ErrRefused) {
		t.Errorf("a second job on a stripe: %v", err)
	}
	want := fmt.Sprintf("refused: partition 0 is part of change %d already", s.View().Jobs[0].ID)
	for range 64 { // the text is replicated, so it must not depend on map order
		if err := apply(beginMove(Move{To: "c", Except: only(3)})); fmt.Sprint(err) != want {
			t.Fatalf("a job that overlaps two: %v", err)
		}
	}
}

func TestSourcesSpreadEvenlyOverStripes(t *testing.T) {
	s, apply := stripeLog(t)
	for n := range 2 * shard.Stripes {
		if err := apply(registerWorker(n, true)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(apply(Command{Unregister: &Unregister{catalog.Unregistration{Worker: "5", Model: "m"}}}), apply(registerWorker(999, true))); err != nil {
		t.Fatal(err)
	}
	var sources [shard.Stripes]int
	for _, src := range s.View().Catalog.Sources() {
		sources[s.View().SourceStripe(src.ID)]++
	}
	if slices.Min(sources[:]) != 2 || s.View().stripes.size != 2*shard.Stripes {
		t.Errorf("sources by stripe: %v", sources)
	}
}

// The fixture is the image of the state built here. Format 1 is in chaos/e2e/compat.
func TestImageOfFormat2(t *testing.T) {
	s, apply := stripeLog(t)
	err := errors.Join(apply(beginMove(Move{To: "b", Drop: "a", Except: only(3)})), apply(registerWorker(0, true)), apply(registerWorker(1, true)),
		apply(registerWorker(2, false)), apply(beginMove(Move{To: "c", Except: only(4)})))
	written, werr := s.Snapshot()
	fixture, rerr := os.ReadFile("testdata/image-2.msgpack")
	if err = errors.Join(err, werr, rerr); err != nil {
		t.Fatal(err)
	}
	for _, image := range [][]byte{written, fixture} {
		restored, err := Restore(image)
		if err != nil {
			t.Fatal(err)
		}
		got, want := restored.View(), s.View()
		if !slices.Equal(got.Owners[0], want.Owners[0]) || !maps.Equal(maps.Collect(got.stripes.all), maps.Collect(want.stripes.all)) || !slices.Equal(got.Jobs[0].Moves, want.Jobs[0].Moves) ||
			!slices.Equal(got.SlotStripes()[1], []shard.StripeSet{1, 2, shard.HashStripe(9).Set()}) {
			t.Errorf("restored %+v, want %+v", got, want)
		}
	}
}
