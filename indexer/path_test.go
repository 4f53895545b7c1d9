package indexer

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// A Path must behave like a plain slice under any sequence of NewPath and Cut.
func TestPathIsASlice(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	type pathAndSlice struct {
		path  *Path
		plain []uint64
	}
	all := []pathAndSlice{{}}
	for range 3000 {
		x := all[rng.IntN(len(all))]
		switch rng.IntN(3) {
		case 0, 1:
			more := make([]uint64, rng.IntN(5))
			for i := range more {
				more[i] = rng.Uint64N(3)
			}
			x = pathAndSlice{NewPath(x.path, more), slices.Concat(x.plain, more)}
		case 2:
			n := rng.IntN(len(x.plain) + 1)
			x = pathAndSlice{x.path.Cut(n), x.plain[:n]}
		}
		all = append(all, x)
		if x.path.Len() != len(x.plain) || !slices.Equal(x.path.All(), x.plain) {
			t.Fatalf("%v, want %v", x.path.All(), x.plain)
		}
		if n := rng.IntN(len(x.plain) + 1); !slices.Equal(x.path.Last(n), x.plain[len(x.plain)-n:]) {
			t.Fatalf("last %d: %v of %v", n, x.path.Last(n), x.plain)
		}
		if len(x.plain) > 0 && x.path.First() != x.plain[0] {
			t.Fatalf("first %d of %v", x.path.First(), x.plain)
		}
		if y := all[rng.IntN(len(all))]; x.path.Equal(y.path) != slices.Equal(x.plain, y.plain) {
			t.Fatalf("%v equals %v: %v", x.plain, y.plain, x.path.Equal(y.path))
		}
	}
}
