package picker

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func idle(n int) []Candidate {
	c := make([]Candidate, n)
	for i := range c {
		c[i].Load = new(Load)
	}
	return c
}

func TestOverlapWinsUntilLoadOutweighsIt(t *testing.T) {
	c := idle(2)
	c[1].Cached = 1000
	var got []int
	for range 5 {
		got = append(got, Pick(1010, c).Index)
	}
	if want := []int{1, 1, 1, 1, 0}; !slices.Equal(got, want) {
		t.Errorf("picked %v, want %v", got, want)
	}
}

// Requests never overlap in time, so only recent work can spread the conversations.
func TestIdleFleetSpreadsConversationsAndKeepsTheirTurnsTogether(t *testing.T) {
	const engines, conversations, system, turn = 4, 200, 200, 500
	c, served := idle(engines), make([]int, engines)
	for range conversations {
		home := -1
		for n := 1; n <= 3; n++ {
			for i := range c {
				c[i].Cached = min(served[i], 1) * system
			}
			if home >= 0 {
				c[home].Cached = system + (n-1)*turn
			}
			b := Pick(system+n*turn, c)
			b.Release()
			if home >= 0 && b.Index != home {
				t.Fatalf("turn %d moved from engine %d to %d", n, home, b.Index)
			}
			home = b.Index
		}
		served[home]++
	}
	if slices.Max(served) > conversations/engines*5/4 {
		t.Errorf("conversations per engine: %v", served)
	}
}

func TestReleaseUndoesEveryBooking(t *testing.T) {
	r, c := rand.New(rand.NewPCG(1, 2)), idle(5)
	var open []Booking
	for range 1000 {
		for i := range c {
			c[i].Cached = r.IntN(5000) // may exceed the prompt
		}
		open = append(open, Pick(r.IntN(4000), c))
	}
	for _, b := range open {
		b.Release()
	}
	for i, x := range c {
		if x.Load.Requests() != 0 || x.Load.tokens != 0 {
			t.Errorf("engine %d: %+v", i, *x.Load)
		}
	}
}
