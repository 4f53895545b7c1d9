package policy

import (
	"math"
	"testing"
	"time"
)

// pullRig is two ranks. Rank 0 holds turnTokens of every prompt on its device and in host memory, and rank 1 can pull them.
type pullRig struct {
	LoadBalancer
	loads [2]Load
	pair  *Pair
	now   time.Duration
}

func newPullRig() *pullRig {
	r := &pullRig{pair: NewPair(time.Second), now: time.Second}
	r.pair.Connect(0)
	r.fleet.prefill.evidence = fleetMemory
	return r
}

// book books a request among the ranks from first on.
func (r *pullRig) book(first int) Booking {
	var held Holdings
	held.Read(func([]Holding) []Holding { return []Holding{{turnTokens, turnTokens}, {}} })
	offer := func(i int) Offer {
		return held.BestOffer(r.now, int32(first+i), []Partner{{Load: &r.loads[0], Pair: r.pair}}, func(int) bool { return true })
	}
	p := &Prompt{Tokens: turnTokens + 100, Streamed: true}
	candidates := []Candidate{{Load: &r.loads[0], ID: 1, Cached: turnTokens}, {Load: &r.loads[1], ID: 2}}[first:]
	r.CreditPeers(candidates, offer)
	b := r.Book(r.now, p, candidates)
	r.TakeOffer(r.now, p, &candidates[b.Index], &b, offer(b.Index))
	return b
}

// pullIn sends a request to rank 1, whose pull takes a time. It reports whether the request named its source.
func (r *pullRig) pullIn(seconds float64) bool {
	b := r.book(1)
	if b.Pull == nil {
		r.Refund(b)
		return false
	}
	b.Pull.Send(r.now)
	r.now += time.Duration((seconds + initialToken*b.work + firstTokenPasses*initialPass) * float64(time.Second))
	r.FirstToken(r.now, &b)
	b.Pull.Report(r.now, turnTokens)
	r.Complete(r.now, b, 0)
	return true
}

func TestConversationMovesByAPullOnlyIfThatPays(t *testing.T) {
	for _, c := range []struct {
		name          string
		queued        int // at home
		misses        int
		slower, moves bool
	}{
		{name: "idle"},
		{name: "a short wait", queued: 10_000},
		{name: "a long wait", queued: 90_000, moves: true},
		{name: "a long wait, and slow pulls", queued: 90_000, slower: true},
		{name: "a long wait, and failing pulls", queued: 90_000, misses: missesToRest},
	} {
		r := newPullRig()
		r.batch = 2
		r.pair.misses = c.misses
		if c.slower {
			r.pulls.token.log = math.Log(4)
		}
		r.SetPeers(r.now, &r.loads[0], Work{Requests: min(c.queued, 1), Tokens: c.queued, Queued: c.queued})
		if b := r.book(0); (b.Index == 1) != c.moves || (b.Pull != nil) != c.moves {
			t.Errorf("%s: rank %d, pull %+v", c.name, b.Index, b.Pull)
		}
	}
}

func TestPriceOfAPullIsLearned(t *testing.T) {
	for _, seconds := range []float64{0.3, 2} {
		r := newPullRig()
		for range 5 * fleetMemory {
			r.pullIn(seconds)
		}
		if delay, transfer := r.pullSeconds(initialToken, turnTokens); math.Abs((delay+transfer)/seconds-1) > 0.2 {
			t.Errorf("pulls of %g s are expected to take %.2f s", seconds, delay+transfer)
		}
		if r.fleet.prefill.log != 0 {
			t.Errorf("pulls of %g s have changed the speed of prefills", seconds)
		}
	}
}

func TestVerySlowPullsBecomeRareAndReturnOnceTheyAreFast(t *testing.T) {
	r := newPullRig()
	namedOf := func(requests int, seconds float64) (named int) {
		for range requests {
			if r.pullIn(seconds) {
				named++
			}
		}
		return named
	}
	if named := namedOf(1000, 30); named > 100 {
		t.Errorf("%d of 1,000 requests waited 30 s for a pull", named)
	}
	namedOf(200, 0.5)
	if named := namedOf(100, 0.5); named != 100 {
		t.Errorf("%d of 100 requests used the fast pulls", named)
	}
}

func TestStalledPullIsNoSignOfAFullRank(t *testing.T) {
	r := newPullRig()
	for range 20 {
		other := r.Book(r.now, &Prompt{Tokens: 100}, []Candidate{{Load: &r.loads[1]}})
		b := r.book(1)
		r.now += 15 * time.Second
		r.Finish(r.now, other)
		r.FirstToken(r.now, &b)
		r.Finish(r.now, b)
	}
	if k := &r.loads[1]; k.slots.confidence > 0 || k.capacity.confidence > 0 {
		t.Errorf("the rank is believed to have %+v and %+v", k.slots, k.capacity)
	}
}

func TestPoolIsPreferredToAnEquallyLongPull(t *testing.T) {
	for pooled, pulls := range map[int]bool{turnTokens - 1: false, turnTokens / 4: true} {
		r := newPullRig()
		p := &Prompt{Tokens: turnTokens + 100}
		candidates := []Candidate{{Load: &r.loads[1]}}
		offer := Offer{To: turnTokens, share: 1, pair: r.pair}
		CreditPool(p, candidates, func(int) int { return pooled * 8 / 10 })
		r.CreditPeers(candidates, func(int) Offer { return offer })
		b := r.Book(r.now, p, candidates)
		r.TakeOffer(r.now, p, &candidates[0], &b, offer)
		if (b.Pull != nil) != pulls {
			t.Errorf("with %d tokens in the pool, the pull is %+v", pooled, b.Pull)
		}
	}
}

func TestBestOfferIsTheLongestThatWorksFromTheLeastBusySource(t *testing.T) {
	var held Holdings
	held.Read(func([]Holding) []Holding {
		return []Holding{{Longest: 1000}, {9000, 4000}, {4000, 4000}, {6000, 6000}, {8000, 8000}}
	})
	var partners []Partner
	for index := range int32(4) {
		partners = append(partners, Partner{Index: index + 1, Load: new(Load), Pair: NewPair(0)})
	}
	for _, p := range partners[:3] { // the last pair has no session
		p.Pair.Connect(0)
	}
	partners[0].Load.requests = 3
	for down, want := range map[int]int{-1: 2, 2: 1} {
		if o := held.BestOffer(0, 0, partners, func(j int) bool { return j != down }); o.Partner != want || o.From != 1000 {
			t.Errorf("without partner %d: %+v, want partner %d", down, o, want)
		}
	}
}
