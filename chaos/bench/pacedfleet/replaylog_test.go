package pacedfleet

import (
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

func randomSpan(r *rand.Rand) span {
	s := span{start: r.Int(), from: r.IntN(100), to: r.IntN(1000), marker: r.Uint64(), below: r.Uint64()}
	for range r.IntN(3) {
		s.hashes = append(s.hashes, r.Uint64())
	}
	for range r.IntN(3) {
		s.kept = append(s.kept, blockRange{r.IntN(100), r.IntN(1000)})
	}
	return s
}

func TestReplayLogKeepsTheLatestBatches(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var log replayLog
	var want []update
	for sequence := range 40 * chunkBatches {
		u := update{tier: indexer.Tier(r.IntN(int(indexer.NumTiers))), stored: randomSpan(r)}
		for range r.IntN(3) {
			u.removed = append(u.removed, randomSpan(r))
		}
		log.add(uint64(sequence), &u, time.UnixMicro(int64(2*sequence)), 3*sequence)
		want = append(want, u)
		if r.IntN(chunkBatches) > 0 {
			continue
		}

		keep := []int{0, 1, chunkBatches, r.IntN(4 * chunkBatches)}[r.IntN(4)]
		log.trim(keep)
		want = want[max(0, len(want)-keep):]
		if len(log.chunks) > keep/chunkBatches+2 {
			t.Fatalf("%d chunks are left for %d batches", len(log.chunks), keep)
		}

		oldest := sequence + 1 - len(want)
		from := max(0, oldest+r.IntN(20)-10)
		next := max(from, oldest)
		log.from(uint64(from), func(b *keptBatch, got update) {
			if b.sequence != uint64(next) || b.micros != int64(2*next) || b.size != 3*next || !reflect.DeepEqual(got, want[next-oldest]) {
				t.Fatalf("batch %d is %+v with %+v, want %+v", next, b, got, want[next-oldest])
			}
			next++
		})
		if next <= sequence {
			t.Fatalf("the replay from %d ends before batch %d of %d", from, next, sequence)
		}
	}
}
