package adapt

import (
	"context"
	"testing"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

type countingWriter struct {
	indexer.Writer
	written, applied uint64
}

func (w *countingWriter) Written() uint64 { return w.written }
func (w *countingWriter) Applied() uint64 { return w.applied }

func TestOlderWriterIsAwaitedByItsCounts(t *testing.T) {
	older := &countingWriter{written: 3}
	reached := Sink(older).Reach(0, 0)
	older.written = 5
	for applied, want := range map[uint64]bool{2: false, 3: true} {
		older.applied = applied
		if reached() != want {
			t.Errorf("reached with %d of 3 frames: %t", applied, !want)
		}
	}
}

// partitionCounter is an index that cannot count its replicas.
type partitionCounter struct{ indexer.Index }

func (partitionCounter) PartitionBlocks(_ context.Context, blocks []uint64) error {
	blocks[0] = 101
	return nil
}

func TestOlderIndexDividesItsBlocksAmongStripes(t *testing.T) {
	s := state.New()
	apply := func(c state.Command) {
		if err := s.Apply(s.Index()+1, c).Err(); err != nil {
			t.Fatal(err)
		}
	}
	apply(state.Command{Bootstrap: &state.BootstrapConfig{ClusterID: "c", Partitions: 1, Replicas: 1}})
	apply(state.Command{Introduce: &state.Member{Name: "a", ServerID: "a", Boot: 1}})
	apply(state.Command{Begin: &state.Begin{Moves: []state.Move{{To: "a"}}}})
	for _, worker := range []string{"w1", "w2"} {
		apply(state.Command{Register: &state.Registration{Node: "a", Registration: catalog.Registration{
			Worker: worker, Group: catalog.GroupKey{Model: "m"}, BlockSize: 16, Endpoint: "tcp://" + worker + ":1",
		}}})
	}
	sizes, err := MemberIndex(partitionCounter{}, "a", s.View).ReplicaBlocks(t.Context())
	if err != nil || len(sizes) != 2 {
		t.Fatalf("%+v, %v", sizes, err)
	}
	if sizes[0].Blocks != 50 || sizes[1].Blocks != 51 || sizes[0].Slot == sizes[1].Slot {
		t.Errorf("%+v", sizes)
	}
}
