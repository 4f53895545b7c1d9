package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

// The fixture is the image of the state built here.
func TestImageOfFormat5(t *testing.T) {
	want := Member{Name: "a", Boot: 1, Phase: Leaving, Machine: "host-1", Reduced: 1, LeavesAtShutdown: true}
	s := New()
	s.protocol, s.members["a"] = Protocol11, new(want)
	written, err := s.Snapshot()
	fixture, readErr := os.ReadFile("testdata/image-5.msgpack")
	for format, image := range map[int][]byte{imageFormat: written, 5: fixture} {
		var header struct{ Format int }
		restored, restoreErr := Restore(image)
		if err := errors.Join(err, readErr, restoreErr, msgpack.Unmarshal(image, &header)); err != nil {
			t.Fatal(err)
		}
		if got := *restored.members["a"]; got != want || header.Format != format {
			t.Errorf("image of format %d with %+v", header.Format, got)
		}
	}
}

var pooledRanks = []catalog.Registration{
	{Worker: "engine", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1", Pool: "pool"},
	{
		Worker: "pool", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://p:1", EngineType: "Mooncake",
		PoolURL: "http://p:2", PoolModel: "prefix@m", PoolParts: 2,
	},
}

// imageWithPool returns the image of a cluster at a protocol version after the registration of pooledRanks.
func imageWithPool(t *testing.T, protocol int) []byte {
	s := New()
	s.protocol = protocol
	s.members["a"] = &Member{Name: "a", Boot: 1, Machine: "host-1"}
	for _, r := range pooledRanks {
		s.index++
		if err := s.register(Registration{Registration: r}); err != nil {
			t.Fatal(err)
		}
	}
	image, err := s.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return image
}

// The fixture is the image at protocol 14. Before it, every member must drop the fields, as an older one does.
func TestImageOfFormat6(t *testing.T) {
	fixture, err := os.ReadFile("testdata/image-6.msgpack")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		image  []byte
		format int
		pooled bool
	}{{fixture, 6, true}, {imageWithPool(t, Protocol14), imageFormat, true}, {imageWithPool(t, Protocol14-1), imageFormat, false}} {
		var header struct{ Format int }
		restored, err := Restore(c.image)
		if err := errors.Join(err, msgpack.Unmarshal(c.image, &header)); err != nil {
			t.Fatal(err)
		}
		for _, want := range pooledRanks {
			if !c.pooled {
				want = want.WithoutPoolFields()
			}
			if w, _ := restored.View().Catalog.Worker(want.Worker); w.Ranks[0].Registration != want || header.Format != c.format {
				t.Errorf("image of format %d with %+v, want format %d with %+v", header.Format, w.Ranks[0].Registration, c.format, want)
			}
		}
	}
}

const storedDoubts = catalog.DoubtMissedStores | catalog.DoubtPoolEvictions

// imageWithDoubts returns the image of a cluster at a protocol version after a rank has reported storedDoubts.
func imageWithDoubts(t *testing.T, protocol int) []byte {
	s := New()
	s.protocol = protocol
	s.members["a"] = &Member{Name: "a", Boot: 1, Machine: "host-1"}
	s.cluster.ClusterID = "c"
	s.index = 1
	rank := catalog.Registration{Worker: "engine", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1"}
	if err := s.register(Registration{Registration: rank}); err != nil {
		t.Fatal(err)
	}
	s.Apply(2, Command{Doubts: &SetDoubts{Worker: "engine", Incarnation: 1, Doubts: storedDoubts}})
	s.Apply(3, Command{Doubts: &SetDoubts{Worker: "engine", Incarnation: 7}}) // of another incarnation
	image, err := s.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return image
}

// The fixture is the image at protocol 15. Before it, every member must refuse the command, as an older one does.
func TestImageOfFormat7(t *testing.T) {
	fixture, err := os.ReadFile("testdata/image-7.msgpack")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		image  []byte
		format int
		want   catalog.Doubts
	}{{fixture, 7, storedDoubts}, {imageWithDoubts(t, Protocol15), imageFormat, storedDoubts}, {imageWithDoubts(t, Protocol14), imageFormat, 0}} {
		var header struct{ Format int }
		restored, err := Restore(c.image)
		if err := errors.Join(err, msgpack.Unmarshal(c.image, &header)); err != nil {
			t.Fatal(err)
		}
		if w, _ := restored.View().Catalog.Worker("engine"); w.Ranks[0].Reported != c.want || header.Format != c.format {
			t.Errorf("image of format %d with %q, want format %d with %q", header.Format, w.Ranks[0].Reported, c.format, c.want)
		}
	}
}

var ranksOfProtocol15 = []catalog.Registration{
	{Worker: "engine", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1", ModelPath: "/models/m-v2"},
	{
		Worker: "pool", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://p:1", EngineType: "Mooncake",
		PoolStandbys: "tcp://q:1,tcp://r:1",
	},
}

func stateWithRanks(t *testing.T, protocol int, ranks ...catalog.Registration) *State {
	s := New()
	s.protocol = protocol
	s.members["a"] = &Member{Name: "a", Boot: 1, Machine: "host-1"}
	for _, r := range ranks {
		s.index++
		if err := s.register(Registration{Registration: r}); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// The fixture is the image at protocol 15. Before it, every member must drop the fields, as an older one does.
func TestImageOfFormat8(t *testing.T) {
	fixture, err := os.ReadFile("testdata/image-8.msgpack")
	current, err15 := stateWithRanks(t, Protocol15, ranksOfProtocol15...).Snapshot()
	older, err14 := stateWithRanks(t, Protocol14, ranksOfProtocol15...).Snapshot()
	if err := errors.Join(err, err15, err14); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		image   []byte
		format  int
		dropped bool
	}{{fixture, 8, false}, {current, imageFormat, false}, {older, imageFormat, true}} {
		var header struct{ Format int }
		restored, err := Restore(c.image)
		if err := errors.Join(err, msgpack.Unmarshal(c.image, &header)); err != nil {
			t.Fatal(err)
		}
		for _, want := range ranksOfProtocol15 {
			if c.dropped {
				want = want.WithoutProtocol15()
			}
			if w, _ := restored.View().Catalog.Worker(want.Worker); w.Ranks[0].Registration != want || header.Format != c.format {
				t.Errorf("image of format %d with %+v, want format %d with %+v", header.Format, w.Ranks[0].Registration, c.format, want)
			}
		}
	}
}

func TestMaintainersNeedProtocol15(t *testing.T) {
	r := catalog.Registration{Worker: "engine", Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://e:1", Maintainers: "operator"}
	for protocol, want := range map[int]struct {
		format      int
		maintainers string
	}{Protocol14: {imageFormat, ""}, Protocol15: {imageFormat, "operator"}} {
		image, snapshotErr := stateWithRanks(t, protocol, r).Snapshot()
		restored, err := Restore(image)
		var header struct{ Format int }
		if err := errors.Join(snapshotErr, err, msgpack.Unmarshal(image, &header)); err != nil {
			t.Fatal(err)
		}
		if w, _ := restored.View().Catalog.Worker("engine"); w.Ranks[0].Maintainers != want.maintainers || header.Format != want.format {
			t.Errorf("protocol %d: format %d with %+v, want %+v", protocol, header.Format, w.Ranks[0].Registration, want)
		}
	}
}

func TestRegistrationChangesInPlace(t *testing.T) {
	first := ranksOfProtocol15[0]
	first.Pool = "old"
	second := first
	second.Rank = 1
	for _, c := range []struct {
		name     string
		protocol int
		change   func(r *catalog.Registration)
		want     error
	}{
		{"another pool", Protocol15, func(r *catalog.Registration) { r.Pool, r.ModelPath = "new", "" }, nil},
		{"beside older members", Protocol14, func(r *catalog.Registration) { r.Pool = "new" }, catalog.ErrConflict},
		{"and another field", Protocol15, func(r *catalog.Registration) { r.Pool, r.ServingURL = "new", "http://x" }, catalog.ErrConflict},
		{"only omissions", Protocol15, func(r *catalog.Registration) { r.Pool, r.ModelPath = "", "" }, catalog.ErrConflict},
		{"a field of pools", Protocol15, func(r *catalog.Registration) { r.PoolParts = 2 }, catalog.ErrInvalid},
	} {
		s := stateWithRanks(t, c.protocol, first, second)
		before, _ := s.catalog.View().Worker("engine")
		again := first
		c.change(&again)
		s.index++
		if err := s.register(Registration{Registration: again}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
		after, _ := s.catalog.View().Worker("engine")
		for i, want := range before.Ranks {
			if c.want == nil {
				want.Pool = "new"
			}
			if after.Ranks[i] != want {
				t.Errorf("%s: %+v, want %+v", c.name, after.Ranks[i], want)
			}
		}
	}
}
