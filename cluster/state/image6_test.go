package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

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
		pooled bool
	}{{fixture, true}, {imageWithPool(t, Protocol14), true}, {imageWithPool(t, Protocol14-1), false}} {
		var header struct{ Format int }
		restored, err := Restore(c.image)
		if err := errors.Join(err, msgpack.Unmarshal(c.image, &header)); err != nil {
			t.Fatal(err)
		}
		for _, want := range pooledRanks {
			if !c.pooled {
				want = want.WithoutPoolFields()
			}
			if w, _ := restored.View().Catalog.Worker(want.Worker); w.Ranks[0].Registration != want || header.Format != 6 {
				t.Errorf("image of format %d with %+v, want format 6 with %+v", header.Format, w.Ranks[0].Registration, want)
			}
		}
	}
}
