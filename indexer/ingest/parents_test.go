package ingest

import (
	"fmt"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/event"
	"github.com/kvcluster/kvcluster/indexer/event/enginehash"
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
	ev := event.Event{Hashes: []uint64{r.chunk.Below(parent)}, Tokens: r.tokens}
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

// After a late join, every conversation can lack its parent, so that no search ever reveals the algorithm.
func TestNamedParentRevealsTheAlgorithm(t *testing.T) {
	for _, algorithm := range append(digestAlgorithms[:], enginehash.ChunkBuiltin) {
		r := newSearchRig(maxCandidates)
		r.finds(algorithm, maxCandidates+1)
		r.learn(&event.Event{Hashes: []uint64{1}, HasParent: true, Parent: 2, Tokens: r.tokens}, &r.chunk)
		if r.algorithm != 0 {
			t.Errorf("a foreign hash has revealed the algorithm %d", r.algorithm)
		}
		r.chunk.Reset(algorithm, r.tokens)
		r.learn(&event.Event{Hashes: []uint64{r.chunk.Below(2)}, HasParent: true, Parent: 2, Tokens: r.tokens}, &r.chunk)
		if r.algorithm != algorithm || !r.finds(algorithm, 3) {
			t.Errorf("the algorithm is %d, want %d and a parent", r.algorithm, algorithm)
		}
	}
}

// BenchmarkMissedParent continues a prompt whose chunks were missed, with two chunks of the default algorithm.
func BenchmarkMissedParent(b *testing.B) {
	for _, learns := range []bool{false, true} {
		b.Run(fmt.Sprint("learns=", learns), func(b *testing.B) {
			r := newSearchRig(maxCandidates)
			r.chunk.Reset(enginehash.ChunkBuiltin, r.tokens)
			second := event.Event{Hashes: []uint64{r.chunk.Below(2)}, HasParent: true, Parent: 2, Tokens: r.tokens}
			for b.Loop() {
				r.finds(enginehash.ChunkBuiltin, maxCandidates+1)
				if learns {
					r.learn(&second, &r.chunk)
				}
			}
		})
	}
}
