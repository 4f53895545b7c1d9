package tree

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// Writers that arrive one by one and then idle are the worst case: early ones keep large rings.
func TestRingsShareOneBudget(t *testing.T) {
	const writers, lanes = 48, 144
	b := &ringBudget{maxWords: defaultRingWords}
	var rings []*ring
	fitAll := func(rings []*ring) {
		for _, r := range rings {
			b.fit(r)
		}
	}
	total := func() (words int) {
		for _, r := range rings {
			words += len(r.words)
		}
		if used := b.used.Load(); used != int64(words) {
			t.Fatalf("the budget counts %d words, the rings have %d", used, words)
		}
		return words
	}
	for range writers {
		b.rings.Add(lanes)
		for range lanes {
			rings = append(rings, newRing(0))
		}
		fitAll(rings[len(rings)-lanes:])
	}
	if words := total(); words > ringBudgetWords+len(rings)*minRingWords {
		t.Errorf("%d words in rings that were written once", words)
	}
	fitAll(rings)
	if words := total(); words > ringBudgetWords || words <= ringBudgetWords/2 {
		t.Errorf("%d words in rings that are in use, budget %d", words, ringBudgetWords)
	}
	for _, r := range rings[1:] {
		b.release(r)
	}
	rings = rings[:1]
	if fitAll(rings); total() != defaultRingWords {
		t.Errorf("the last ring has %d words, want %d", total(), defaultRingWords)
	}
}

func TestRingKeepsItsFramesWhenItsShareChanges(t *testing.T) {
	b, r := &ringBudget{maxWords: defaultRingWords}, newRing(0)
	b.rings.Store(1)
	for i := range uint64(200) {
		b.fit(r)
		if len(r.words) != b.share() || !r.offer(indexer.Frame{7, i, i, i, i, i, i}) {
			t.Fatalf("frame %d: an empty ring of %d words, share %d", i, len(r.words), b.share())
		}
		b.rings.Store(1 << (i % 16))
		b.fit(r)
		if f := r.take(); len(f) != 7 || f[6] != i {
			t.Fatalf("frame %d arrived as %v", i, f)
		}
		r.publish()
	}
}
