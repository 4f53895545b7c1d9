package tree

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// BenchmarkClearScattered clears slots with 100,000 single-block chains each, which are interleaved in memory
// with those of the other slots. The ns/block metric covers only the clears.
func BenchmarkClearScattered(b *testing.B) {
	const blocks, slots = 100_000, 40
	l := openTest(b, LaneConfig{})
	var senders [slots]sender
	next := []uint64{0}
	populate := func() {
		for run := range indexer.Run(blocks) {
			for s := range senders {
				next[0]++
				senders[s].l, senders[s].slot = l, indexer.Slot(s)
				senders[s].store(run, 0, indexer.Parent{}, next)
			}
		}
	}
	populate()
	cleared := 0
	b.ResetTimer()
	for b.Loop() {
		if cleared == slots {
			b.StopTimer()
			populate()
			cleared = 0
			b.StartTimer()
		}
		s := &senders[cleared]
		s.begin().Clear(indexer.AllTiers)
		l.Apply(s.b.Frame())
		cleared++
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/blocks, "ns/block")
}
