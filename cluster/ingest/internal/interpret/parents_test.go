package interpret

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/transport/engine"
	"github.com/kvcluster/kvcluster/transport/engine/enginehash"
)

// searchRig is a search among the chunks 1 to n, of which the last is the latest.
type searchRig struct {
	*parentSearch
	n      uint64
	tokens []uint32
	chunk  enginehash.Chunk
}

func newSearchRig(n uint64) *searchRig {
	r := &searchRig{parentSearch: newParentSearch(), n: n}
	for i := range uint32(256) {
		r.tokens = append(r.tokens, 500*i)
	}
	return r
}

// finds reports whether the search finds the parent of a chunk.
func (r *searchRig) finds(algorithm enginehash.ChunkAlgorithm, parent uint64) bool {
	r.chunk.Reset(algorithm, r.tokens)
	ev := engine.Event{Hashes: []uint64{r.chunk.Below(parent)}, Tokens: r.tokens}
	held := func(limit int) (hashes []uint64) {
		for h := r.n - min(r.n, uint64(limit)) + 1; h <= r.n; h++ {
			hashes = append(hashes, h)
		}
		return hashes
	}
	got, ok := r.find(&ev, &r.chunk, func(h uint64) bool { return h <= r.n }, held)
	return ok && got == parent
}

// Failed searches use up the saved trials. Recent parents are still found then, and their savings restore the depth.
func TestParentSearchIsBounded(t *testing.T) {
	const n = 3 * maxCandidates
	const algorithm = enginehash.ChunkXXHash // the last one to be tried
	r := newSearchRig(n)
	if !r.finds(algorithm, maxCandidates+1) {
		t.Error("the oldest candidate is not found")
	}
	for range 10 {
		if r.finds(algorithm, 1) {
			t.Fatal("a chunk beyond the lists is found")
		}
	}
	if r.trials != 0 || r.finds(algorithm, n-2*trialsPerSearch) {
		t.Errorf("failed searches have left %d trials", r.trials)
	}
	for i := range uint64(10) {
		if !r.finds(algorithm, n-i) {
			t.Error("a recent parent is not found")
		}
	}
	if !r.finds(algorithm, maxCandidates+2) {
		t.Error("an old parent is not found with saved trials")
	}
	for h := range uint64(n) {
		r.add(h, h%2 == 0)
	}
	if len(r.ends) > maxCandidates || len(r.inner) > maxCandidates {
		t.Errorf("%d and %d candidates, want at most %d each", len(r.ends), len(r.inner), maxCandidates)
	}
}

// BenchmarkParentSearch continues conversations in turn.
func BenchmarkParentSearch(b *testing.B) {
	const conversations = 200
	for _, algorithm := range []enginehash.ChunkAlgorithm{enginehash.ChunkBuiltin, enginehash.ChunkSHA256CBOR} {
		b.Run(fmt.Sprint(algorithm), func(b *testing.B) {
			r := newSearchRig(conversations)
			for i := uint64(0); b.Loop(); i++ {
				if !r.finds(algorithm, 1+i%conversations) {
					b.Fatal("not found")
				}
			}
		})
	}
}
