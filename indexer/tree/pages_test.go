//go:build linux && !race

package tree

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/indexer/ospage"
	"github.com/kvcluster/kvcluster/indexer/ospage/ospagetest"
)

// openArenaOn returns an arena that begins at a page boundary of k, as k's mmap would place it.
func openArenaOn(t *testing.T, k ospage.Kernel) *arena {
	a := openArena(t)
	mapped := a.mem.mem
	t.Cleanup(func() { a.mem.mem = mapped })
	a.mem.mem = mapped[-uintptr(a.base)%uintptr(k.PageSize):][:a.size/2]
	a.base, a.size, a.kernel = a.mem.base(), a.mem.length(), k
	return a
}

// Live pages keep their content, and exactly the pages that the arena no longer counts as
// reserved are discarded.
func TestShrinkWithAnyPageSize(t *testing.T) {
	ospagetest.Run(t, func(t *testing.T, k ospage.Kernel) {
		a := openArenaOn(t, k)
		rng := rand.New(rand.NewPCG(4, 4))
		per := uint32(k.PageSize / pageBytes)
		words := func(at, n uint32) []uint64 { return a.words(ref(at*pageUnits), int(n)*pageBytes/8) }
		var live [][2]uint32
		for round := range 12 {
			for len(live) < 200 {
				n := 1 + rng.Uint32N(1<<rng.IntN(6))
				at := a.takePages(n)
				live = append(live, [2]uint32{at, n})
				for i, w := 0, words(at, n); i < len(w); i++ {
					w[i] = 1
				}
			}
			live = slices.DeleteFunc(live, func(p [2]uint32) bool {
				free := round == 11 || rng.IntN(4) > 0
				if free {
					a.freePages(p[0], p[1])
				}
				return free
			})
			a.shrink(1 << 10)
			for _, p := range live {
				if slices.Contains(words(p[0], p[1]), 0) {
					t.Fatalf("round %d: the %d live pages at %d lost data", round, p[1], p[0])
				}
			}
			// A system page is resident if any part of it was written after the last discard.
			discarded := uint32(0)
			for at := per; at+per <= a.top; at += per {
				if !slices.Contains(words(at, per), 1) {
					discarded += per
				}
			}
			if want := uint64(a.top-discarded) * pageBytes; a.reserved() != want {
				t.Fatalf("round %d: %d bytes reserved, want %d", round, a.reserved(), want)
			}
			// Otherwise every later call of shrink would scan the whole arena.
			if a.resident > 2*keepPages {
				t.Fatalf("round %d: %d pages still wait to be released", round, a.resident)
			}
		}
		if limit := uint64(2*keepPages+2*per) * pageBytes; a.reserved() > limit {
			t.Errorf("an empty arena keeps %d bytes, want at most %d", a.reserved(), limit)
		}
	})
}

func TestPagesComeFromTheLowestExtentThatFits(t *testing.T) {
	a, rng := openArenaOn(t, ospage.System()), rand.New(rand.NewPCG(5, 5))
	var live [][2]uint32
	for range 20_000 {
		if i := rng.IntN(200); i < len(live) {
			a.freePages(live[i][0], live[i][1])
			live = append(live[:i], live[i+1:]...)
			continue
		}
		n, want := 1+rng.Uint32N(1<<rng.IntN(8)), a.top
		for i, run := uint32(0), uint32(0); i < want; i++ {
			if run++; !a.isFree(i) {
				run = 0
			} else if run == n {
				want = i + 1 - n
			}
		}
		if got := a.takePages(n); got != want {
			t.Fatalf("%d pages at %d, want %d", n, got, want)
		}
		live = append(live, [2]uint32{want, n})
	}
}
