package policy

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// fleet is a LoadBalancer with engines that never evict, and an index that learns of a prompt when
// its request finishes.
type fleet struct {
	LoadBalancer
	loads  []Load
	stored [][][]uint32
	now    time.Duration
	random *rand.Rand
}

func newFleet(engines int) *fleet {
	return &fleet{loads: make([]Load, engines), stored: make([][][]uint32, engines), random: rand.New(rand.NewPCG(1, 2))}
}

// extend returns prefix with n new tokens.
func (f *fleet) extend(prefix []uint32, n int) []uint32 {
	tokens := slices.Clone(prefix)
	for range n {
		tokens = append(tokens, f.random.Uint32())
	}
	return tokens
}

func (f *fleet) candidates(tokens []uint32) []Candidate {
	candidates := make([]Candidate, len(f.loads))
	for e := range candidates {
		candidates[e].Load = &f.loads[e]
		for _, held := range f.stored[e] {
			n := 0
			for n < min(len(held), len(tokens)-1) && held[n] == tokens[n] {
				n++
			}
			candidates[e].Cached = max(candidates[e].Cached, n/16*16)
		}
	}
	return candidates
}

func (f *fleet) book(tokens []uint32) Booking {
	p := NewPrompt(tokens, 0)
	p.Streamed = true
	return f.Book(f.now, p, f.candidates(tokens))
}

// serve runs a request to its end, and lets its credit expire.
func (f *fleet) serve(tokens []uint32) int {
	b := f.book(tokens)
	f.stored[b.Index] = append(f.stored[b.Index], tokens)
	f.Finish(f.now, b)
	f.now += time.Minute
	return b.Index
}

func TestOverlapWinsUntilLoadOutweighsIt(t *testing.T) {
	f := newFleet(2)
	f.output.value = 1700 // the longer the responses, the more each request in flight costs
	var got []int
	for range 5 {
		got = append(got, f.Book(0, &Prompt{Tokens: 1010}, []Candidate{{Load: &f.loads[0]}, {Load: &f.loads[1], Cached: 1000}}).Index)
	}
	if want := []int{1, 1, 1, 1, 0}; !slices.Equal(got, want) {
		t.Errorf("picked %v, want %v", got, want)
	}
}

func TestSharedPromptSpreads(t *testing.T) {
	for _, system := range []int{300, 2000, 12288, 12400} {
		for _, own := range []int{0, 5, 32, 500} {
			f := newFleet(4)
			inFlight := make([]int, 4)
			shared := f.extend(nil, system)
			f.serve(f.extend(shared, own))
			for range 40 {
				inFlight[f.book(f.extend(shared, own)).Index]++
			}
			if slices.Max(inFlight) > 15 {
				t.Errorf("%d shared and %d own tokens, 40 at once: %v", system, own, inFlight)
			}
		}
		for _, own := range []int{32, 500} {
			f := newFleet(4)
			served := make([]int, 4)
			shared := f.extend(nil, system)
			for range 80 {
				served[f.serve(f.extend(shared, own))]++
			}
			if slices.Max(served) > 30 {
				t.Errorf("%d shared and %d own tokens, 80 one by one: %v", system, own, served)
			}
		}
	}
}

func TestChatsBelowAShortPrefixUseAllIdleEngines(t *testing.T) {
	for _, system := range []int{32, 100, 128, 256, 400, 512} {
		for _, own := range []int{12, 50, 300} {
			f := newFleet(4)
			served := make([]int, 4)
			shared := f.extend(nil, system)
			for range 24 {
				served[f.serve(f.extend(shared, own))]++
			}
			if slices.Min(served) < 3 || slices.Max(served) > 11 {
				t.Errorf("%d shared and %d own tokens: %v", system, own, served)
			}
		}
	}
}

func TestShortConversationsAndRepeatedPromptsStay(t *testing.T) {
	for _, system := range []int{0, 32, 256} {
		f := newFleet(4)
		shared := f.extend(nil, system)
		for range 24 {
			f.serve(f.extend(shared, 40))
		}
		histories := make([][]uint32, 6)
		homes := make([]int, len(histories))
		for i := range histories {
			histories[i] = f.extend(shared, 40)
			homes[i] = f.serve(histories[i])
		}
		for turn := range 8 {
			for i := range histories {
				histories[i] = f.extend(histories[i], turn%2*20)
				if e := f.serve(histories[i]); e != homes[i] {
					t.Fatalf("%d shared tokens: turn %d of conversation %d moved from engine %d to %d", system, turn, i, homes[i], e)
				}
			}
		}
	}
}

func TestNewPromptIsComputedByAtMostTwoEngines(t *testing.T) {
	for _, length := range []int{2048, 8000, 100000} {
		for _, own := range []int{0, 32} {
			f := newFleet(4)
			engines := map[int]bool{}
			shared := f.extend(nil, length)
			for range 8 {
				engines[f.book(f.extend(shared, own)).Index] = true
			}
			if len(engines) > 2 {
				t.Errorf("%d shared and %d own tokens: engines %v", length, own, engines)
			}
		}
	}
}

// Requests never overlap in time, so only recent work can spread the conversations.
func TestIdleFleetSpreadsConversationsAndKeepsTheirTurnsTogether(t *testing.T) {
	const engines, conversations = 4, 80
	for _, c := range []struct{ system, turn, turns int }{{200, 500, 3}, {12288, 500, 3}, {4096, 300, 12}} {
		f := newFleet(engines)
		served := make([]int, engines)
		shared := f.extend(nil, c.system)
		for range conversations {
			history := f.extend(shared, c.turn)
			home := f.serve(history)
			for n := 2; n <= c.turns; n++ {
				history = f.extend(history, c.turn)
				if e := f.serve(history); e != home {
					t.Fatalf("%+v: turn %d moved from engine %d to %d", c, n, home, e)
				}
			}
			served[home]++
		}
		if slices.Max(served) > conversations/engines*5/4 {
			t.Errorf("%+v: conversations per engine: %v", c, served)
		}
	}
}

func TestLoneConversationAndRepeatedPromptStay(t *testing.T) {
	for _, turn := range []int{0, 20, 64, 700} {
		f := newFleet(4)
		history := f.extend(nil, 2000)
		home := f.serve(history)
		for n := range 60 {
			history = f.extend(history, turn)
			prompt := history
			if turn > 0 {
				prompt = append(slices.Clone(history), 1, 2, 3) // a generation prompt that the history lacks
			}
			if e := f.serve(prompt); e != home {
				t.Fatalf("turns of %d tokens: turn %d moved to engine %d", turn, n, e)
			}
		}
	}
}

func TestAPrefillInProgressOutweighsASmallOverlap(t *testing.T) {
	f := newFleet(2)
	history := f.extend(nil, 4000)
	home := f.serve(history)
	long := f.Book(f.now, &Prompt{Tokens: 16000, Streamed: true}, []Candidate{{Load: &f.loads[home]}})
	waiting := f.book(f.extend(history, 10))
	f.Refund(waiting)
	f.FirstToken(f.now, &long)
	if after := f.book(f.extend(history, 10)); waiting.Index == home || after.Index != home {
		t.Errorf("home %d: engine %d during the prefill, %d after it", home, waiting.Index, after.Index)
	}
}

func TestReplicasAgreeOnANewPromptAndSpreadDifferentOnes(t *testing.T) {
	source := newFleet(1)
	engines := map[int]bool{}
	for range 40 {
		tokens := source.extend(nil, 1000)
		first := newFleet(4).book(tokens).Index
		second := newFleet(4).book(tokens).Index
		engines[first] = true
		if first != second {
			t.Errorf("engines %d and %d", first, second)
		}
	}
	if len(engines) != 4 {
		t.Errorf("engines used: %v", engines)
	}
}

func TestCreditEnds(t *testing.T) {
	f := newFleet(1)
	tokens := f.extend(nil, 10*Stride)
	credit := func() int {
		c := []Candidate{{Load: &f.loads[0]}}
		f.credits.expire(f.now)
		f.credits.apply(NewPrompt(tokens, 0), c)
		return c[0].Cached
	}
	f.Refund(f.book(tokens))
	if credit() != 0 || f.loads[0] != (Load{}) {
		t.Errorf("a refund left credit %d and load %+v", credit(), f.loads[0])
	}
	f.Finish(f.now, f.book(tokens))
	if credit() != len(tokens) {
		t.Errorf("credit %d just after the request", credit())
	}
	f.now += eventDelay
	if credit() != 0 {
		t.Errorf("credit %d after the events were due", credit())
	}
}

func TestEndingEveryBookingEmptiesTheLoadBalancer(t *testing.T) {
	f := newFleet(5)
	shared := f.extend(nil, 400*Stride)
	var open []Booking
	for range 1000 {
		open = append(open, f.book(f.extend(shared[:f.random.IntN(len(shared))], f.random.IntN(1000))))
	}
	if f.credits.granted != maxCredits {
		t.Errorf("%d credits, want the limit of %d", f.credits.granted, maxCredits)
	}
	for _, i := range f.random.Perm(len(open)) {
		if i%2 == 0 {
			f.Refund(open[i])
		} else {
			f.Finish(f.now, open[i])
		}
	}
	f.credits.expire(f.now + eventDelay)
	for e, l := range f.loads {
		if l.Work() != (Work{}) || l.requests != 0 || l.prefillEnd != 0 {
			t.Errorf("engine %d: %+v", e, l)
		}
	}
	if c := f.credits; c.granted != 0 || len(c.holders) != 0 || len(c.expiring) != 0 {
		t.Errorf("%d credits on %d strides remain", c.granted, len(c.holders))
	}
}
