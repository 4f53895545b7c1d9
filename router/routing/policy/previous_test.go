package policy

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func TestConversationStaysUnlessAnotherRankHoldsMoreOrLoadForbids(t *testing.T) {
	for _, c := range []struct {
		name        string
		home, other int   // scores
		queued      int   // tokens at home
		reports     []int // cached tokens of earlier turns that had no score
		marked      bool  // the index had marked those scores
		evidence    Evidence
		stays       bool
	}{
		{name: "nothing is announced", stays: true},
		{name: "only a system prompt is", home: 1024, other: 1024, stays: true},
		{name: "its system prompt was lost", other: 3584, evidence: Marked, stays: true},
		{name: "its score is missing, and it has shown evictions before", other: 2048, evidence: Marked, reports: []int{0, 0}, stays: true},
		{name: "its score is missing, and it has shown evictions since", other: 2048, evidence: Marked, marked: true, reports: []int{0, 0, 0}},
		{name: "its score is missing, and another rank holds the turn", other: 3984, evidence: Marked},
		{name: "its score is missing, and it has a long queue", other: 1024, queued: 30_000, evidence: Marked},
		{name: "its hits under a mark show no silent tier", other: 2048, marked: true, reports: []int{4000}},
		{name: "another rank holds a few blocks more", home: 1024, other: 1200, stays: true},
		{name: "a short queue", home: 1024, other: 1024, queued: 1500, stays: true},
		{name: "a short queue, and one block more elsewhere", home: 1024, other: 1040, queued: 1500, stays: true},
		{name: "another rank holds its document", other: 2048},
		{name: "it has shown a silent tier", other: 2048, reports: []int{4000}, stays: true},
		{name: "it has shown evictions", other: 2048, reports: []int{0, 4000, 0}},
		{name: "a silent tier is worth less than the device", other: 3584, reports: []int{4000}},
		{name: "another rank holds the turn", other: 3984},
		{name: "a long queue", queued: 30_000},
	} {
		f := newFleet(2)
		if c.queued > 0 {
			f.Book(0, &Prompt{Tokens: c.queued, Streamed: true}, []Candidate{{Load: &f.loads[1]}})
		}
		f.loads[1].recent = 5000
		p := &Prompt{Tokens: 4100, Previous: Turn{Rank: 2, Tokens: 4000}}
		if c.marked {
			p.Previous.Evidence = Marked
		}
		for _, cached := range c.reports {
			home := []Candidate{{Load: &f.loads[1], ID: 2}}
			AssumePrevious(p, home)
			b := f.Book(0, p, home)
			b.Reported(cached)
			f.Refund(b)
		}
		p.Previous.Evidence = c.evidence
		candidates := []Candidate{{Load: &f.loads[0], ID: 1, Cached: c.other}, {Load: &f.loads[1], ID: 2, Cached: c.home}}
		AssumePrevious(p, candidates)
		b := f.Book(0, p, candidates)
		if stayed := b.Index == 1; stayed != c.stays {
			t.Errorf("%s: stayed is %v", c.name, stayed)
		}
		if c.stays && (b.workKnown() || b.work != prefillWork(c.home, p.Tokens)) {
			t.Errorf("%s: an assumed hit was booked as a real one: %+v", c.name, b)
		}
	}
}

// serveTimed sends a prompt to the last rank, which computes some of its tokens at the initial speed.
func (f *fleet) serveTimed(p Prompt, computed int) *Booking {
	home := []Candidate{{Load: &f.loads[len(f.loads)-1], ID: uint64(len(f.loads))}}
	AssumePrevious(&p, home)
	b := f.Book(f.now, &p, home)
	seconds := initialToken*prefillWork(p.Tokens-computed, p.Tokens) + firstTokenPasses*initialPass
	f.now += time.Duration(seconds * float64(time.Second))
	if p.Streamed {
		f.FirstToken(f.now, &b)
	}
	f.Complete(f.now, b, 1)
	f.now += time.Minute
	return &b
}

func TestEarlyResponsesKeepAConversationFromAHigherScore(t *testing.T) {
	const hit, miss = 2000, 10_100 // computed tokens
	for _, c := range []struct {
		name       string
		learned    int // requests that show the speed
		computed   []int
		statedMiss bool
		stays      bool
	}{
		{name: "hits", learned: 8, computed: []int{hit, hit}, stays: true},
		{name: "hits, most of them delayed", learned: 8, computed: []int{hit, miss, miss}, stays: true},
		{name: "misses", learned: 8, computed: []int{miss, miss}},
		{name: "one early miss", learned: 8, computed: []int{miss, miss, miss, hit}},
		{name: "a tier that is gone", learned: 8, computed: append([]int{hit, hit}, slices.Repeat([]int{miss}, 8)...)},
		{name: "an engine that may just be fast", computed: []int{hit, hit}},
		{name: "a stated miss", learned: 8, computed: []int{hit, hit}, statedMiss: true},
	} {
		for _, streamed := range []bool{true, false} {
			f := newFleet(2)
			for range c.learned {
				f.serveTimed(Prompt{Tokens: miss, Streamed: streamed}, miss)
			}
			p := Prompt{Tokens: miss, Streamed: streamed, Previous: Turn{Rank: 2, Tokens: 10_000}}
			for _, computed := range c.computed {
				if b := f.serveTimed(p, computed); c.statedMiss {
					b.Reported(0)
				}
			}
			candidates := []Candidate{{Load: &f.loads[0], ID: 1, Cached: 4096}, {Load: &f.loads[1], ID: 2}}
			AssumePrevious(&p, candidates)
			if stayed := f.Book(f.now, &p, candidates).Index == 1; stayed != c.stays {
				t.Errorf("%s, streamed %v: stayed is %v", c.name, streamed, stayed)
			}
		}
	}
}

func TestAssumedHitStaysBelowAKnownOne(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 10_000 {
		var home Load
		for range random.IntN(3) {
			home.held.add(float64(random.IntN(2)), heldMemory)
		}
		tokens := 1 + random.IntN(50_000)
		scored := random.IntN(tokens)
		known := scored + 1 + random.IntN(tokens-scored)
		candidates := []Candidate{{Load: &home, ID: 1, Cached: scored}, {Load: &Load{}, ID: 2, Cached: known}}
		AssumePrevious(&Prompt{Tokens: tokens + 100, Previous: Turn{Rank: 1, Tokens: tokens}}, candidates)
		unconfirmed := home.held.value == 0 && known-scored > tokens/10
		if (unconfirmed || known == tokens) && candidates[0].Cached >= known {
			t.Fatalf("%d of %d tokens count as %d, beside %d; reports %+v", scored, tokens, candidates[0].Cached, known, home.held)
		}
	}
}

func TestSharedPrefixSpreadsWhereverItEndsInABlock(t *testing.T) {
	const block = 528
	for _, shared := range []int{8500, 8900} {
		f := newFleet(4)
		system := f.extend(nil, shared)
		served := make([]int, 4)
		for range 32 {
			p := NewPrompt(f.extend(system, 300), 0)
			p.BlockSize = block
			var candidates []Candidate
			for e, n := range served {
				candidates = append(candidates, Candidate{Load: &f.loads[e], Cached: min(n, 1) * shared / block * block})
			}
			b := f.Book(f.now, p, candidates)
			f.Finish(f.now, b)
			f.now += time.Minute
			served[b.Index]++
		}
		if slices.Max(served) > 16 {
			t.Errorf("%d shared tokens: %v", shared, served)
		}
	}
}

func TestReportedMissesLetLessLoadMoveAConversation(t *testing.T) {
	f := newFleet(2)
	stays := func(queued, cached int) bool {
		if queued > 0 {
			defer f.Refund(f.Book(0, &Prompt{Tokens: queued, Streamed: true}, []Candidate{{Load: &f.loads[1]}}))
		}
		p := &Prompt{Tokens: 8100, Previous: Turn{Rank: 2, Tokens: 8000}}
		candidates := []Candidate{{Load: &f.loads[0], ID: 1}, {Load: &f.loads[1], ID: 2}}
		AssumePrevious(p, candidates)
		b := f.Book(0, p, candidates)
		b.Reported(cached)
		f.Refund(b)
		return b.Index == 1
	}
	for _, cached := range []int{8000, 0, 8000} {
		for range 10 {
			if !stays(0, cached) {
				t.Fatalf("with hits of %d tokens, it left an idle rank", cached)
			}
		}
		if got := stays(3000, cached); got != (cached > 0) {
			t.Errorf("with hits of %d tokens, staying behind a prefill is %v", cached, got)
		}
	}
}
