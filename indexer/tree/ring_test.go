package tree

import (
	"context"
	"errors"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/indexer"
)

// TestRing sends frames of many sizes, including long frames, between two goroutines. All must arrive intact
// and in order.
func TestRing(t *testing.T) {
	const frames = 20000
	r := newRing(256)
	sent := make(chan bool)
	go func() {
		defer close(sent)
		rng := rand.New(rand.NewPCG(1, 1))
		for i := range uint64(frames) {
			n := 6 + rng.IntN(60)
			if rng.IntN(50) == 0 {
				n = 100 + rng.IntN(400)
			}
			f := make(indexer.Frame, n)
			f[0] = uint64(n)
			for j := 1; j < n; j++ {
				f[j] = i
			}
			for !r.offer(f) {
				runtime.Gosched()
			}
		}
	}()
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range uint64(frames) {
		n := 6 + rng.IntN(60)
		if rng.IntN(50) == 0 {
			n = 100 + rng.IntN(400)
		}
		f := r.take()
		for ; f == nil; f = r.take() {
			r.publish()
			runtime.Gosched()
		}
		if len(f) != n {
			t.Fatalf("frame %d has %d words, want %d", i, len(f), n)
		}
		for j := 1; j < n; j++ {
			if f[j] != i {
				t.Fatalf("frame %d, word %d: %d", i, j, f[j])
			}
		}
		if i%7 == 0 {
			r.publish()
		}
	}
	r.publish()
	<-sent
	if r.applied.Load() != frames || r.written.Load() != frames || r.tail.Load() != r.head.Load() {
		t.Errorf("written %d, applied %d", r.written.Load(), r.applied.Load())
	}
}

// TestAwait checks that await never misses a wake-up, whether the writer or the lane is faster.
func TestAwait(t *testing.T) {
	r := newRing(256)
	done, lane := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(lane)
		for rng := rand.New(rand.NewPCG(1, 1)); ; {
			select {
			case <-done:
				return
			default:
			}
			for range 1 + rng.IntN(3) {
				r.take()
			}
			r.publish()
			if rng.IntN(4) == 0 {
				runtime.Gosched()
			}
		}
	}()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	f := indexer.Frame{6, 0, 0, 0, 0, 0}
	for i := range 20000 {
		for range 1 + i%5 {
			for !r.offer(f) {
				runtime.Gosched()
			}
		}
		if err := r.await(ctx, nil); err != nil || r.applied.Load() != r.written.Load() {
			t.Fatalf("round %d: %v, %d of %d frames are applied", i, err, r.applied.Load(), r.written.Load())
		}
	}
	close(done)
	<-lane
	if !r.offer(f) {
		t.Fatal("no room")
	}
	if err := r.await(ctx, done); !errors.Is(err, indexer.ErrClosed) {
		t.Errorf("the lane has ended, but the writer hears %v", err)
	}
}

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
