package policy

import (
	"testing"
	"time"
)

const turnTokens = 40_000

// bookTurn books the next turn of a conversation of the last rank, whose device holds onDevice of its tokens.
// The pool holds all of them.
func (f *fleet) bookTurn(onDevice int) Booking {
	home := len(f.loads) - 1
	p := &Prompt{Tokens: turnTokens + 100, Previous: Turn{Rank: uint64(home + 1), Tokens: turnTokens}}
	var candidates []Candidate
	for i := range f.loads {
		candidates = append(candidates, Candidate{Load: &f.loads[i], ID: uint64(i + 1)})
	}
	own := make([]int, len(candidates))
	own[home] = onDevice
	candidates[home].Cached = onDevice
	AssumePrevious(p, candidates)
	CreditPool(p, candidates, func(i int) int { return own[i] + (turnTokens-own[i])*8/10 })
	b := f.Book(f.now, p, candidates)
	b.ExpectRemote(p, own[b.Index], turnTokens, true)
	return b
}

func TestConversationLeavesForThePoolOnlyIfThatPays(t *testing.T) {
	for _, c := range []struct {
		name             string
		onDevice, queued int // at home
		refuted, stays   bool
	}{
		{name: "idle", onDevice: turnTokens, stays: true},
		{name: "a short queue", onDevice: turnTokens, queued: 8000, stays: true},
		{name: "a long queue", onDevice: turnTokens, queued: 25_000},
		{name: "a long queue, and the other rank does not load", onDevice: turnTokens, queued: 25_000, refuted: true, stays: true},
		{name: "evicted, and a short queue", queued: 500},
		{name: "evicted, and the other rank does not load", queued: 500, refuted: true, stays: true},
	} {
		f := newFleet(2)
		if c.refuted {
			f.loads[0].pool.loaded.add(0, remoteMemory)
		}
		if c.queued > 0 {
			f.Book(0, &Prompt{Tokens: c.queued, Streamed: true}, []Candidate{{Load: &f.loads[1]}})
		}
		if stayed := f.bookTurn(c.onDevice).Index == 1; stayed != c.stays {
			t.Errorf("%s: stayed is %v", c.name, stayed)
		}
	}
}

// A host tier without events gives a conversation's own rank the same hits as the pool.
func TestHitsAtHomeDoNotRestoreThePoolsCredit(t *testing.T) {
	f := newFleet(1)
	var b Booking
	for turn := range 20 {
		b = f.bookTurn(0)
		b.Reported(min(turn, 1) * turnTokens)
		f.Finish(f.now, b)
	}
	if share := f.loads[0].pool.share(); share != 0 || !b.LoadsRemote {
		t.Errorf("the share is %g, and a hit at home is predicted: %v", share, b.LoadsRemote)
	}
	f.loads[0].Forget()
	if share := f.loads[0].pool.share(); share != 1 {
		t.Errorf("a new engine has the share %g", share)
	}
}

func TestHitsInThePoolShowNoSilentTier(t *testing.T) {
	f := newFleet(1)
	b := f.bookTurn(0)
	b.Reported(turnTokens)
	if held := f.loads[0].held; held.samples != 0 || !b.workKnown() {
		t.Errorf("held %+v, booking %+v", held, b)
	}
}

// The first token of a stream arrives before the usage that can refute the presumption.
func TestMissInAPresumedPoolDoesNotMakeTheEngineSlow(t *testing.T) {
	f := newFleet(1)
	f.loads[0].SetPool(true)
	p := &Prompt{Tokens: turnTokens, Streamed: true}
	candidates := []Candidate{{Load: &f.loads[0]}}
	CreditPool(p, candidates, func(int) int { return turnTokens * 8 / 10 })
	b := f.Book(0, p, candidates)
	before, _ := f.seconds(&f.loads[0])
	f.FirstToken(time.Duration(before*prefillWork(0, turnTokens)*float64(time.Second)), &b)
	if after, _ := f.seconds(&f.loads[0]); after != before {
		t.Errorf("a token is believed to take %.2f times as long", after/before)
	}
}

// Conversations stay at home, where hits restore no credit. Evictions there must not cost any.
func TestEvictionsBetweenHitsAtHomeCostNoCredit(t *testing.T) {
	f := newFleet(1)
	for turn := range 40 {
		b := f.bookTurn(0)
		b.Reported(turnTokens * min((turn+1)%5, 1))
		f.Finish(f.now, b)
	}
	if k := &f.loads[0]; k.pool.share() != 1 || k.PoolUnused() {
		t.Errorf("the share is %g", k.pool.share())
	}
}
