package state

import (
	"errors"
	"os"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/kvcluster/kvcluster/shard/catalog"
)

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
	}{{fixture, 7, storedDoubts}, {imageWithDoubts(t, Protocol15), 7, storedDoubts}, {imageWithDoubts(t, Protocol14), 6, 0}} {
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
