package translate

import (
	"errors"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// Long prompts that are rarer than size checks must not rebuild the table each time. Their space must be released
// once they stop.
func TestTableSizeFollowsRecurringPrompts(t *testing.T) {
	const capacity, short, long = 4000, 100, 2000
	tr := New(Config{Partition: one, BlockSize: 1})
	defer tr.Close()
	store := fillCache(t, tr, capacity)
	resizes := 0
	request := func(blocks int) {
		before := tr.blocks.buckets
		store(blocks)
		if tr.blocks.buckets != before {
			resizes++
		}
	}
	requests := func(n int) {
		for range n {
			request(short)
		}
	}
	requests(200)
	fitted := tr.blocks.buckets
	resizes = 0
	for range 30 {
		request(long)
		requests(60)
	}
	if resizes > 4 {
		t.Errorf("30 long prompts resized the table %d times", resizes)
	}
	requests(1500)
	if n := tr.blocks.buckets; float64(n) > float64(fitted)*fitLoad/shrinkLoad {
		t.Errorf("%d buckets after the long prompts, %d before", n, fitted)
	}
	if err := tr.audit(); err != nil {
		t.Error(err)
	}
}

// An eviction of part of a run is one range in either direction, wherever it begins and ends within a unit.
func TestEvictionIsOneRange(t *testing.T) {
	for _, backwards := range []bool{false, true} {
		for from := range 5 {
			for to := 36; to <= 40; to++ {
				tr := New(Config{Partition: one, BlockSize: 1})
				s := chain(0, 100, 40)
				tr.Begin(1)
				tr.Store(s)
				must(t, tr)
				gone := s.Engines[from:to]
				if backwards {
					slices.Reverse(gone)
				}
				tr.Begin(2)
				out := tr.Remove(indexer.Device, gone)
				var op indexer.Op
				err := tr.End(func(f indexer.Frame) error {
					f.Next(0, &op)
					return f.Validate()
				})
				err = errors.Join(err, tr.audit())
				if err != nil || out.Dropped != to-from || op.NumRanges() != 1 || op.Range(0) != indexer.MakeRange(0, from, to-from) {
					t.Errorf("%d to %d, backwards %v: %+v, %+v, %v", from, to, backwards, out, op, err)
				}
				tr.Close()
			}
		}
	}
}

// Under memory pressure, a table gives up the space that it keeps for long prompts.
func TestEconomizeFreesKeptSpace(t *testing.T) {
	const capacity, short = 4000, 100
	tr := New(Config{Partition: one, BlockSize: 1})
	defer tr.Close()
	request := fillCache(t, tr, capacity)
	for range 200 {
		request(short)
	}
	fitted := tr.blocks.buckets
	request(capacity)
	for range 200 {
		request(short)
	}
	tr.Economize()
	if n := tr.blocks.buckets; float64(n) > float64(fitted)*fitLoad/shrinkLoad {
		t.Errorf("%d buckets after Economize, %d before the long prompt", n, fitted)
	}
	if err := tr.audit(); err != nil {
		t.Error(err)
	}
}

// fillCache returns a function that stores a new prompt, and then evicts the oldest blocks above the capacity.
func fillCache(t *testing.T, tr *Translator, capacity int) (request func(blocks int)) {
	var held []uint64
	next := uint64(1)
	return func(blocks int) {
		s := chain(0, next, blocks)
		next += uint64(blocks)
		tr.Begin(next)
		tr.Store(s)
		held = append(held, s.Engines...)
		excess := max(len(held)-capacity, 0)
		tr.Remove(indexer.Device, held[:excess])
		held = held[excess:]
		must(t, tr)
	}
}
