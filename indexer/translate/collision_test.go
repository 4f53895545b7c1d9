package translate

import (
	"math/rand/v2"
	"testing"
	"time"
)

// unfold inverts the folding step of blockMap.hash.
func unfold(x uint64) uint64 { return x ^ x>>32 }

// inverse returns the multiplicative inverse of an odd number modulo 2^64.
func inverse(a uint64) uint64 {
	x := a
	for range 6 {
		x *= 2 - a*x
	}
	return x
}

// farthest stores keys with the multiplier mul, and returns the largest distance of an entry from its home
// bucket.
func farthest(t *testing.T, mul uint64, keys []uint64) (most uint64) {
	t.Helper()
	tr := New(Config{Partition: one, BlockSize: 1})
	defer tr.Close()
	tr.blocks.mul = mul
	tr.Begin(8)
	s := Store{Engines: keys}
	s.Content.Locals = make([]uint64, len(keys))
	if out := tr.Store(s); out.Stored != len(keys) {
		t.Fatalf("%+v", out)
	}
	must(t, tr)
	m := &tr.blocks
	for _, k := range keys {
		home, tag := m.hash(k)
		_, b, _ := m.search(k, home, tag)
		most = max(most, (b+m.buckets-home)%m.buckets)
	}
	return most
}

// Forcing collisions must require knowing the multiplier. Regular patterns that an engine might use as hashes
// must stay near their home buckets.
func TestHashesSpread(t *testing.T) {
	const n, guessed = 10_000, tagMul
	sets := map[string]func(i uint64) uint64{
		"made to meet":              func(i uint64) uint64 { return unfold(inverse(guessed) * (0x1234<<48 | i)) },
		"made to meet in low bits":  func(i uint64) uint64 { return unfold(i << 44) },
		"counting":                  func(i uint64) uint64 { return i + 1 },
		"counting by 16":            func(i uint64) uint64 { return 16 * (i + 1) },
		"counting in the high half": func(i uint64) uint64 { return (i + 1) << 32 },
	}
	rng := rand.New(rand.NewPCG(1, 2)) // about one multiplier in 2,500 spreads a set badly
	for name, key := range sets {
		keys := make([]uint64, n)
		for i := range keys {
			keys[i] = key(uint64(i))
		}
		for range 20 {
			mul := rng.Uint64() | 1
			if most := farthest(t, mul, keys); most > 100 {
				t.Errorf("hashes %s, multiplier %#x: an entry lies %d buckets from its home", name, mul, most)
			}
		}
		if name != "made to meet" {
			continue
		}
		if most := farthest(t, guessed, keys); most < n/bucketSlots/2 {
			t.Errorf("the attack is none: %d buckets", most)
		}
	}
	a, b := New(Config{Partition: one, BlockSize: 1}), New(Config{Partition: one, BlockSize: 1})
	defer a.Close()
	defer b.Close()
	if mul := a.blocks.mul; mul == b.blocks.mul || mul&1 == 0 {
		t.Errorf("multipliers %#x and %#x", mul, b.blocks.mul)
	}
}

// Scratch.duplicate must take linear time, even if the hashes share most of their bits.
func TestDuplicateCheckIsLinear(t *testing.T) {
	keys := make([]uint64, 1<<19)
	for i := range keys {
		keys[i] = unfold(uint64(i)<<45 | 5)
	}
	spent := stopwatch(t)
	if NewScratch().duplicate(keys, tagMul) {
		t.Error("found one twice")
	}
	if took := spent(); took > 5*time.Second { // comparing all pairs takes 15 s or more
		t.Errorf("%v", took)
	}
}
