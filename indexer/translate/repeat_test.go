package translate

import (
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
)

// One removal event empties whole chunks, and then lists some of its hashes again along with unknown ones. Its
// probes were made before the removals, so they may refer to the emptied chunks.
func TestRemovalRepeatsHashesOfFreedChunks(t *testing.T) {
	for n := 1; n <= 2048; n = n*2 + 1 {
		tr := New(Config{BlockSize: 16, Partition: func(uint64) indexer.PartitionID { return 0 }})
		engines := make([]uint64, n)
		for i := range engines {
			engines[i] = uint64(i+1) * 0x9e3779b97f4a7c15
		}
		tr.Begin(1)
		if out := tr.Store(Store{Engines: engines, Content: blockhash.Content{Locals: engines}}); out.Stored != n {
			t.Fatalf("%d blocks: %+v", n, out)
		}
		again := slices.Concat(engines, engines[:n/2+1], []uint64{1, 2, 3})
		for i := range 64 { // some of these share tags with removed hashes
			again = append(again, uint64(n+i)*0x2545f4914f6cdd1d)
		}
		out := tr.Remove(indexer.Device, again)
		if out.Dropped != n || out.Unknown != len(again)-n {
			t.Errorf("%d blocks: dropped %d, unknown %d of %d", n, out.Dropped, out.Unknown, len(again))
		}
		if err := tr.End(func(f indexer.Frame) error { return f.Validate() }); err != nil {
			t.Error(err)
		}
		if s := tr.Stats(); s.Mapped != 0 || s.Held[0] != 0 {
			t.Errorf("%d blocks: %d still mapped", n, s.Mapped)
		}
		tr.Close()
	}
}

// Storing and removing prompts that are a large part of the cache must not resize the table each time.
func TestLongPromptsKeepTheTable(t *testing.T) {
	const held, prompt = 3, 1000
	tr := New(Config{BlockSize: 1, Partition: one})
	defer tr.Close()
	var prompts [][]uint64
	sizes := map[uint64]bool{}
	for step := range 30 {
		engines := make([]uint64, prompt)
		for i := range engines {
			engines[i] = uint64(step*prompt+i+1) * 0x9e3779b97f4a7c15
		}
		tr.Begin(uint64(step + 1))
		if prompts = append(prompts, engines); step >= held {
			tr.Remove(indexer.Device, prompts[step-held])
		}
		between := tr.blocks.buckets
		tr.Store(Store{Engines: engines, Content: blockhash.Content{Locals: engines}})
		if must(t, tr); step >= 10 {
			sizes[between], sizes[tr.blocks.buckets] = true, true
		}
	}
	if len(sizes) != 1 {
		t.Errorf("the table had these numbers of buckets: %v", sizes)
	}
}
