package tree

import (
	"strings"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// evictedOf renders Explain's result with one letter per block: e for evicted, h for held, - for neither.
func evictedOf(r *Reader, s indexer.Slot, path []uint64) string {
	var out strings.Builder
	for _, b := range r.Explain(indexer.Query{Locals: path}, s, nil) {
		switch {
		case b.Evicted:
			out.WriteByte('e')
		case b.Tiers != 0:
			out.WriteByte('h')
		default:
			out.WriteByte('-')
		}
	}
	return out.String()
}

// TestHistoryIsBounded evicts more paths than the history can hold. The history must stay within its limits,
// keep the newest paths, discard the oldest, and release all its memory on demand.
func TestHistoryIsBounded(t *testing.T) {
	l := openTest(t, LaneConfig{})
	r := l.NewReader()
	defer r.Close()
	s := sender{l: l, slot: 7}
	const rounds = 3000
	length := func(i int) int { return 1 + i*37%300 }
	for i := range rounds {
		s.store(0, 0, indexer.Parent{}, sequence(uint64(i), length(i)))
		s.drop(0, 0, length(i))
		if d := &l.history; d.bytes > l.historyLimit() || d.count > len(d.ring) || l.arena.live[forHistory] < d.bytes {
			t.Fatalf("round %d: %d bytes in %d crypts, limit %d; accounted %d", i, d.bytes, d.count, l.historyLimit(), l.arena.live[forHistory])
		}
	}
	for i := rounds - 1; i > rounds-10; i-- {
		if got, want := evictedOf(r, 7, sequence(uint64(i), length(i))), strings.Repeat("e", length(i)); got != want {
			t.Errorf("path %d: %s", i, got)
		}
	}
	if got := evictedOf(r, 7, sequence(1, length(1))); strings.Contains(got, "e") {
		t.Errorf("the second of %d paths is still known: %s", rounds, got)
	}
	// A chain of the maximum length needs its own segment.
	long := sequence(1, maxChain)
	s.store(0, 0, indexer.Parent{}, long)
	s.drop(0, 0, maxChain)
	if got := evictedOf(r, 7, long); got != strings.Repeat("e", maxChain) {
		t.Errorf("longest chain: %s", got)
	}
	if !l.makeSpace(1) || l.history.count != 0 || l.history.bytes != 0 {
		t.Errorf("memory is needed, but %d crypts are kept", l.history.count)
	}
	l.reclaim(reclaimBudget)
	if n := l.arena.live[forHistory]; n != 0 {
		t.Errorf("%d bytes are left", n)
	}
	if got := evictedOf(r, 7, long); strings.Contains(got, "e") {
		t.Errorf("known without memory: %s", got)
	}
	s.store(0, 0, indexer.Parent{}, long[:9])
	s.drop(0, 0, 9)
	if got := evictedOf(r, 7, long[:9]); got != "eeeeeeeee" {
		t.Errorf("after everything was given up: %s", got)
	}
}

// TestNoEvictionLog checks that disabling the eviction log also disables the history.
func TestNoEvictionLog(t *testing.T) {
	l := openTest(t, LaneConfig{EvictionLog: -1})
	r := l.NewReader()
	defer r.Close()
	s := sender{l: l, slot: 7}
	path := sequence(1, 50)
	for range 3 {
		s.store(0, 0, indexer.Parent{}, path)
		s.drop(0, 20, 30)
		s.drop(0, 0, 20)
	}
	if got := evictedOf(r, 7, path); got != strings.Repeat("-", 50) || l.arena.live[forHistory] != 0 {
		t.Errorf("%s, %d bytes", got, l.arena.live[forHistory])
	}
}

// TestExplainAfterRefReuse reuses the memory of an evicted chain for other paths, in the same slot and in
// another. Explain must not attribute the old eviction to the new paths.
func TestExplainAfterRefReuse(t *testing.T) {
	l := openTest(t, LaneConfig{})
	r := l.NewReader()
	defer r.Close()
	one, two := sender{l: l, slot: 1}, sender{l: l, slot: 2}
	used := map[ref]bool{}
	again := 0
	for i := range uint64(200) {
		path := sequence(i, 20)
		one.store(0, 0, indexer.Parent{}, path)
		c := l.pieces(l.findRun(l.replicaOf(l.treeList[0], 1), 0))[0].chain()
		if used[c] {
			again++
		}
		used[c] = true
		if got := evictedOf(r, 1, path); got != strings.Repeat("h", 20) {
			t.Fatalf("round %d: %s", i, got)
		}
		one.drop(0, 0, 20)
		for range 4 {
			l.reclaim(reclaimBudget)
		}
		two.store(0, 0, indexer.Parent{}, sequence(1000+i, 20))
		if got := evictedOf(r, 1, sequence(1000+i, 20)); got != strings.Repeat("-", 20) {
			t.Fatalf("round %d, what another slot holds in that place: %s", i, got)
		}
		two.clear()
		for range 4 {
			l.reclaim(reclaimBudget)
		}
	}
	if again < 100 {
		t.Fatalf("only %d places were used again", again)
	}
}

// TestExplainDuringChurn calls Explain while the lane drops and trims. A path that the slot never dropped must
// never be reported as evicted, even if log entries are half written.
func TestExplainDuringChurn(t *testing.T) {
	l := openTest(t, LaneConfig{EvictionLog: 32})
	const rounds = 4000
	head := sequence(1, 10)
	never := append(append([]uint64{}, head...), sequence(99, 40)...)
	var group sync.WaitGroup
	stop := make(chan struct{})
	for range 2 {
		r := l.NewReader()
		group.Go(func() {
			defer r.Close()
			for {
				select {
				case <-stop:
					return
				default:
				}
				// Slot 2 drops other paths below the head. Slot 3 is only cleared, which is not logged.
				if got := evictedOf(r, 3, never); strings.Contains(got, "e") {
					t.Errorf("a slot that dropped nothing: %s", got)
					return
				}
				if got := evictedOf(r, 2, never); strings.Contains(got[10:], "e") {
					t.Errorf("a path that the slot never held: %s", got)
					return
				}
			}
		})
	}
	two, three := sender{l: l, slot: 2}, sender{l: l, slot: 3}
	three.store(0, 0, indexer.Parent{}, head)
	for i := range rounds {
		n := 5 + i%35
		path := append(append([]uint64{}, head...), sequence(uint64(100+i), n)...)
		two.store(0, 0, indexer.Parent{}, path)
		two.drop(0, 10+n/2, n-n/2)
		three.store(1, 0, indexer.Parent{}, never)
		two.drop(0, 0, 10+n/2)
		three.clear()
		three.store(0, 0, indexer.Parent{}, head)
	}
	close(stop)
	group.Wait()
}

// TestHalfWrittenEntry simulates a drop that has written only the first word of its log entry. The mix of the
// new slot and the old chain must not be reported.
func TestHalfWrittenEntry(t *testing.T) {
	l := openTest(t, LaneConfig{})
	s := sender{l: l, slot: 2}
	s.store(0, 0, indexer.Parent{}, sequence(1, 10))
	s.drop(0, 4, 6)
	found := func(slot uint32) (n int) {
		l.eachEviction(slot, func(ref, uint32, uint32, uint32) { n++ })
		return n
	}
	if found(2) != 1 || found(3) != 0 {
		t.Fatalf("%d entries of the slot that dropped, %d of another", found(2), found(3))
	}
	l.drops.begin(3)
	old := load(&l.evicted.ring[0])
	store(&l.evicted.ring[0], old&^0xffffffff|3)
	if found(3) != 0 {
		t.Error("half an entry was taken for a whole one")
	}
	store(&l.evicted.ring[0], old)
	l.drops.end()
	if found(2) != 1 {
		t.Error("the entry is gone")
	}
}
