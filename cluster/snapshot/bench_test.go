package snapshot

import (
	"context"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/cluster/replication/wire"
	"github.com/kvcluster/kvcluster/indexer"
)

// BenchmarkSnapshot saves and loads 2^20 held blocks in runs of one to six blocks, as engines produce while
// decoding. Longer runs cost less per block.
func BenchmarkSnapshot(b *testing.B) {
	slots := testSlots(7, 64, 5461) // each slot has three partitions with content
	held := 0
	for range b.N {
		dir := b.TempDir()
		begin := time.Now()
		res, err := Save(context.Background(), OSDir(dir), header, each(slots))
		if err != nil {
			b.Fatal(err)
		}
		saved := time.Since(begin)
		x := openTree(b)
		begin = time.Now()
		l, err := Load(context.Background(), OSDir(dir), header, x, quiet, unlimited)
		if err != nil || len(l.Slots) != len(slots) {
			b.Fatal(err)
		}
		loaded := time.Since(begin)
		if _, err := l.Keep(context.Background(), allEnded, nil); err != nil {
			b.Fatal(err)
		}
		held = int(l.Result.Blocks)
		million := 1e6 / float64(held)
		b.ReportMetric(float64(res.Bytes)/float64(held), "bytes/block")
		b.ReportMetric(saved.Seconds()*million, "s-written/M")
		b.ReportMetric(loaded.Seconds()*million, "s-loaded/M")
	}
}

func allEnded(wire.SlotIncarnation) (bool, func(indexer.PartitionID) bool) { return false, nil }
