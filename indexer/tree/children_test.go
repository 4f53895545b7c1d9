package tree

import (
	"testing"

	"github.com/kvcluster/kvcluster/indexer"
)

// unmix is the inverse of mix.
func unmix(z uint64) uint64 {
	inverse := func(a uint64) uint64 { // modulo 2^64
		x := a
		for range 6 {
			x *= 2 - a*x
		}
		return x
	}
	z ^= z>>31 ^ z>>62
	z *= inverse(0x94d049bb133111eb)
	z ^= z>>27 ^ z>>54
	z *= inverse(0xbf58476d1ce4e5b9)
	return z ^ z>>30 ^ z>>60
}

// TestChildrenSpread checks that forcing collisions in the child table requires knowing the lane's seed.
func TestChildrenSpread(t *testing.T) {
	const chains = 10_000
	// farthest stores chains that are chosen to collide under seed. It returns the largest distance of an
	// entry from its home bucket.
	farthest := func(l *Lane, seed uint64) (most uint32) {
		s := sender{l: l}
		s.store(0, 0, indexer.Parent{}, []uint64{1})
		for i := range uint64(chains) {
			local := unmix(0x123456<<40|i) - seed // the key of the root is 0
			s.store(indexer.Run(i+1), 0, indexer.Parent{}, []uint64{local})
		}
		for _, word := range l.children.words {
			n := hi(word)
			for i, e := range l.arena.words(ref(lo(word)), int(n)*bucketEntries) {
				if lo(e) != 0 {
					most = max(most, (uint32(i/bucketEntries)+n-scale(hi(e), n))%n)
				}
			}
		}
		return most
	}
	for _, guess := range []uint64{0, openTest(t, LaneConfig{}).seed} {
		if most := farthest(openTest(t, LaneConfig{}), guess); most > 100 {
			t.Errorf("an entry lies %d buckets from its home", most)
		}
	}
	known := openTest(t, LaneConfig{})
	if most := farthest(known, known.seed); most < chains/bucketEntries/2 {
		t.Errorf("the attack is none: %d buckets", most)
	}
}

// A walk finds its first chain without the root, so it must check the root of a chain with the right hash.
func TestFirstChainBelongsToItsRoot(t *testing.T) {
	l := openTest(t, LaneConfig{})
	path := []uint64{7, 8}
	if l.firstHash(rootKey{anchor: 1}, path[0]) != l.firstHash(rootKey{tree: 1}, path[0]) {
		t.Fatal("the two roots' children no longer collide; choose other roots")
	}
	(&sender{l: l}).store(0, 0, indexer.Parent{Anchor: 1}, path)
	r := l.NewReader()
	defer r.Close()
	var out indexer.Sets
	r.MatchSets(indexer.Query{Anchor: 1, Locals: path}, 0, &out)
	if out.Scores.Len() != 1 {
		t.Errorf("the anchor has the scores %v", out.Scores)
	}
	r.MatchSets(indexer.Query{Group: 1, Locals: path}, 0, &out)
	if out.Scores.Len() != 0 {
		t.Errorf("another group has the scores %v", out.Scores)
	}
}

func TestCommonPrefixEndsAtTheFirstDifference(t *testing.T) {
	const length = 2*compareWords + 7
	for want := range length + 1 {
		other := make([]uint64, length+1)
		other[want] = 1
		if got := commonPrefix(make([]uint64, length), other); got != want {
			t.Fatalf("%d blocks, want %d", got, want)
		}
	}
}
