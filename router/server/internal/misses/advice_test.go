package misses

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// expectAdvice checks a model that needs no problem in /status.
func (s *site) expectAdvice(cause, says string) api.ModelMisses {
	s.t.Helper()
	awaitReport()
	m := s.find("m")
	if m.Cause != cause || !strings.Contains(m.Advice, says) || m.Collapsed {
		s.t.Errorf("want %s and %q, got %+v", cause, says, m)
	}
	return m
}

// fill makes the engines evict, as those do that have run for a while.
func (f *fleet) fill() *fleet {
	old := chats{}.begin(99)
	for _, c := range f.caches {
		c.store(old.blocks(nil, f.capacity+1), f.capacity)
	}
	return f
}

func TestRestartIsNoLackOfCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(1, 12_000))
		traffic := chats{open: 200, turns: 8, system: 4, turn: 10}.begin(1)
		request := func() { s.query("m", traffic.next(), nil) }
		play(140*time.Second, request)
		s.mu.Lock()
		w, _ := s.catalog.View().Worker("m")
		s.index++
		_, err := s.catalog.NewIncarnation(s.index, "m", 0, w.Ranks[0].Incarnation)
		f.caches[0].order.Init()
		clear(f.caches[0].blocks)
		s.mu.Unlock()
		if err != nil {
			t.Fatal(err)
		}
		play(35*time.Second, request)
		m := s.expectAdvice(api.CauseUnknown, "restarted")
		near(t, "8 times the capacity", m.Curve[4].HitRate, m.Outcomes.Held())
	})
}

func TestResetIsNoLackOfCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(1, 60_000).fill())
		traffic := chats{open: 300, turns: 8, system: 4, turn: 10}.begin(1)
		request := func() { s.query("m", traffic.next(), nil) }
		play(140*time.Second, request)
		s.mu.Lock()
		f.caches[0].order.Init()
		clear(f.caches[0].blocks)
		f.caches[0].resets++
		s.mu.Unlock()
		play(35*time.Second, request)
		s.expectAdvice(api.CauseUnknown, "reset their caches")
	})
}

func TestOnlyAnEmptiedCacheIsALoss(t *testing.T) {
	engine := func(blocks, resets uint64) RankFill { return RankFill{Known: true, Blocks: blocks, Resets: resets} }
	pool := func(blocks uint64) RankFill { return RankFill{Known: true, Pool: true, Blocks: blocks} }
	for name, c := range map[string]struct {
		fills []RankFill // beside a rank that keeps 100 blocks
		want  float64
	}{
		"a master restarts":             {[]RankFill{pool(300), pool(40), pool(40)}, 0.75},
		"and is down at first":          {[]RankFill{pool(300), {Pool: true}, pool(0)}, 0.75},
		"a pool evicts":                 {[]RankFill{pool(300), pool(250)}, 0},
		"its stream moves":              {[]RankFill{pool(300), {Pool: true}, pool(300)}, 0},
		"an engine resets its cache":    {[]RankFill{engine(100, 1), engine(10, 2)}, 0.5},
		"it frees most of it":           {[]RankFill{engine(100, 1), engine(10, 1)}, 0},
		"a dump replaces its blocks":    {[]RankFill{engine(100, 1), engine(100, 2)}, 0},
		"a new ingest node counts anew": {[]RankFill{engine(100, 1), engine(10, 0)}, 0},
	} {
		var m caches
		began := time.Now()
		for i, fill := range c.fills {
			ranks := map[RankID]RankFill{{Slot: 0}: fill, {Slot: 1}: engine(100, 0)}
			m.setFill(Fill{Ranks: ranks}, began.Add(time.Duration(i)*time.Minute))
		}
		if got := m.lostSince(began); got != c.want {
			t.Errorf("%s: %v is lost, want %v", name, got, c.want)
		}
	}
}

func TestEarlyMissesAreNoLackOfCapacity(t *testing.T) {
	for name, c := range map[string]struct {
		full, hybrid bool
		hitEvery     int
		says         string
	}{
		"caches with room": {hitEvery: 1000, says: "candidates"},
		"other candidates": {full: true, hitEvery: 4, says: "candidates"},
		"a hybrid model":   {full: true, hybrid: true, hitEvery: 1000, says: "checkpoint"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 1)
				f := newFleet(1, 30_000)
				if c.full {
					f.fill()
				}
				s.add("m", f)
				s.learn("m", catalog.Traits{Hybrid: c.hybrid})
				traffic := chats{open: 200, turns: 6, system: 4, turn: 10}.begin(1)
				play(110*time.Second, func() {
					s.query("m", traffic.next(), func(q *Query) {
						if s.rng.IntN(c.hitEvery) > 0 {
							q.Held = [numTiers]uint32{4, 4, 4, 4}
						}
					})
				})
				s.expectAdvice(api.CauseUnknown, c.says)
			})
		})
	}
}

// Long output that no prompt repeats fills the caches, so blocks are evicted at a short reuse distance.
func TestReasoningTakesCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(2, 3000))
		traffic := chats{open: 40, turns: 6, system: 2, turn: 10}.begin(1)
		play(110*time.Second, func() {
			f.reply = traffic.blocks(nil, 80)
			s.query("m", traffic.next(), nil)
		})
		m := s.expectAdvice(api.CauseCapacity, "times the capacity")
		compareOutcomes(t, &m.Outcomes, f)
		if m.Restarted {
			t.Error("the caches were empty at first")
		}
	})
}

func TestEvictedRepliesAreNotNew(t *testing.T) {
	for _, turns := range []int{3, 8} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			capacity := 100 * turns
			fleets := []*fleet{s.add("m", newFleet(4, capacity)), newFleet(4, 2*capacity), newFleet(4, 4*capacity)}
			traffic := chats{open: 60, turns: turns, system: 3, turn: 5, reply: 15}.begin(1)
			play(110*time.Second, func() {
				prompt := traffic.next()
				for _, f := range fleets {
					f.reply = traffic.lastReply
				}
				s.query("m", prompt, nil)
				for _, f := range fleets[1:] {
					f.serve(prompt)
				}
			})
			awaitReport()
			m := s.find("m")
			compareOutcomes(t, &m.Outcomes, fleets[0])
			for i, p := range m.Curve[2:4] {
				near(t, fmt.Sprint(p.Capacity, " times"), p.HitRate, fleets[i+1].truth.Device/fleets[i+1].total)
			}
		})
	}
}

// Our routers say where the reply ends, so none is left to infer.
func TestReportedRepliesCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(4, 400))
		traffic := chats{open: 60, turns: 3, system: 3, turn: 10, reply: 15}.begin(1)
		play(110*time.Second, func() {
			prompt := traffic.next()
			f.reply = traffic.lastReply
			sent := slices.IndexFunc(blockhash.AppendSequence(nil, prompt), func(hash uint64) bool { return !f.chains[hash] })
			s.query("m", prompt, func(q *Query) { q.SentBefore = uint32(sent) })
		})
		awaitReport()
		m := s.find("m")
		compareOutcomes(t, &m.Outcomes, f)
	})
}

func TestTimestampOfVaryingLengthIsAProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1000))
		traffic := chats{open: 10, turns: 4, system: 6, turn: 20, stamped: true}.begin(1)
		play(30*time.Second, func() {
			prompt, length := traffic.next(), s.rng.Uint64N(16)
			for i := 3; i < len(prompt); i++ {
				prompt[i] += length
			}
			s.query("m", prompt, nil)
		})
		awaitReport()
		if m := s.find("m"); m.Cause != api.CauseChangedPrefix || !m.Collapsed || m.Outcomes.ChangedPrefix >= severeLoss {
			t.Errorf("%+v", m)
		}
	})
}

// The truth comes from a fleet that gets the same prompts with a timestamp of one length.
func TestChangeOfVaryingLengthIsGivenAsARange(t *testing.T) {
	for _, c := range []struct {
		system, turn int
		cause, says  string
	}{
		{system: 20, turn: 20, cause: api.CauseChangedPrefix, says: "if the change varies in length"},
		{system: 5, turn: 60, cause: api.CauseUnknown, says: "either new, or follow a change of varying length in tokens 33 to 48"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			s.add("m", newFleet(1, 1000))
			aligned := newFleet(1, 1000)
			traffic := chats{open: 10, turns: 3, system: c.system, turn: c.turn, stamped: true}.begin(1)
			play(60*time.Second, func() {
				prompt, length := traffic.next(), s.rng.Uint64N(16)
				aligned.serve(prompt)
				for i := 3; i < len(prompt); i++ {
					prompt[i] += length
				}
				s.query("m", prompt, nil)
			})
			awaitReport()
			m, truth := s.find("m"), aligned.truth.ChangedPrefix/aligned.total
			covered := m.Outcomes.ChangedPrefix <= truth && truth <= m.Outcomes.ChangedPrefix+m.MaybeChanged
			if !covered || m.Cause != c.cause || !strings.Contains(m.Advice, c.says) {
				t.Errorf("the truth is %.3f: %+v", truth, m)
			}
		})
	}
}

func TestCommonEndingIsNoChangeOfVaryingLength(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1000))
		text := chats{}.begin(1)
		suffix := text.blocks(nil, 3)
		play(youngHistory, func() { s.query("m", append(text.blocks(nil, 60), suffix...), nil) })
		s.expectAdvice(api.CauseNoReuse, "share little")
		if r := s.keptReport("m"); r.MaybeChanged > almostNone {
			t.Errorf("%+v", r)
		}
	})
}

// A gateway offers one of four workers. Turns follow each other within seconds, or after longer than a prefill.
func TestChangingCandidatesAreNamed(t *testing.T) {
	for name, c := range map[string]struct {
		open, capacity int
		changes        bool
		cause, says    string
	}{
		"quick turns":          {open: 20, capacity: 1e5, changes: true, cause: api.CauseUnknown, says: "with other candidates"},
		"slow turns":           {open: 150, capacity: 1e5, changes: true, cause: api.CauseUnknown, says: "with other candidates"},
		"full caches":          {open: 60, capacity: 3000, changes: true, cause: api.CauseUnknown, says: "with other candidates"},
		"constant, small ones": {open: 60, capacity: 1800, cause: api.CauseCapacity, says: "times the capacity"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 1)
				f := s.add("m", newFleet(4, c.capacity))
				workers := slices.Clone(f.caches)
				traffic := chats{open: c.open, turns: 4, system: 40, turn: 20}.begin(1)
				play(110*time.Second, func() {
					offered := 0
					if c.changes {
						offered = s.rng.IntN(len(workers))
					}
					f.offered = workers[offered]
					s.query("m", traffic.next(), func(q *Query) {
						q.Holders = nil
						q.Restricted = true
						q.Candidates = []string{fmt.Sprint("w", offered)}
					})
				})
				m := s.expectAdvice(c.cause, c.says)
				near(t, "new", m.Outcomes.New, f.truth.New/f.total)
				if c.changes && m.Outcomes.Evicted > tolerance {
					t.Errorf("blocks that another worker holds count as evicted: %+v", m)
				}
			})
		})
	}
}

// A hybrid model keeps no state at the end of a shared document, so every request about it misses.
func TestSharedDocumentsOfAHybridModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1e5))
		s.learn("m", catalog.Traits{Hybrid: true})
		text := chats{}.begin(1)
		play(30*time.Second, func() {
			document := text.blocks(nil, 40)
			for range 4 {
				s.query("m", text.blocks(slices.Clone(document), 10), unmatched)
			}
		})
		m := s.expectAdvice(api.CauseUnknown, "no checkpoint")
		near(t, "new", m.Outcomes.New, 0.4)
	})
}

func TestCausesOfASimilarSizeAreAllNamed(t *testing.T) {
	for name, c := range map[string]struct {
		evicted, changed float64
		says             []bool // of the capacity and of the change
		collapsed        bool
	}{
		"equal":              {evicted: 0.2, changed: 0.2, says: []bool{true, true}},
		"small, but both":    {evicted: 0.08, changed: 0.07, says: []bool{true, true}},
		"a collapse by both": {evicted: 0.3, changed: 0.28, says: []bool{true, true}, collapsed: true},
		"one is minor":       {evicted: 0.05, changed: 0.3, says: []bool{false, true}},
		"one is too small":   {evicted: 0.07, changed: 0.04, says: []bool{false, false}},
		"both are minor":     {evicted: 0.04, changed: 0.04, says: []bool{false, false}},
	} {
		var r report
		r.Queries = minQueries
		r.HistorySeconds = seconds(youngHistory)
		r.Outcomes = api.Outcomes{Device: 1 - c.evicted - c.changed, Evicted: c.evicted, ChangedPrefix: c.changed}
		r.EvictedAfter = &api.Ages{}
		r.DivergesAt = new(uint64)
		r.Curve = []api.CapacityRate{{Capacity: 2, HitRate: 1 - c.changed}}
		m := advise(r)
		says := []bool{strings.Contains(m.Advice, "too small"), strings.Contains(m.Advice, "timestamp")}
		if !slices.Equal(says, c.says) || m.Collapsed != c.collapsed {
			t.Errorf("%s: %+v", name, m)
		}
	}
}

func TestTrafficThatCannotHitIsNoProblem(t *testing.T) {
	for name, c := range map[string]struct {
		copies, blocks int
		unscored       uint64
		edit           func(*Query)
		cause, says    string
	}{
		"nothing is shared":           {copies: 1, blocks: 20, cause: api.CauseNoReuse, says: "share little"},
		"nothing is shared or scored": {copies: 1, blocks: 20, unscored: 3 * 10 * 20 * blockSize, cause: api.CauseNoReuse, says: "share little"},
		"shorter than a block":        {copies: 1, edit: func(q *Query) { q.MoreNew = 12 }, cause: api.CauseUnknown, says: "average 12 tokens"},
		"copies that come at once":    {copies: 8, blocks: 20, edit: unmatched, cause: api.CauseUnknown, says: "still computing"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 1)
				s.add("m", newFleet(1, 1000))
				s.routeEachSecond("m", reports.ModelTokens{Prompt: 100 + c.unscored, Unscored: c.unscored}, youngHistory)
				text := chats{}.begin(1)
				play(youngHistory, func() {
					for _, prompt := range slices.Repeat([][]uint64{text.blocks(nil, c.blocks)}, c.copies) {
						s.query("m", prompt, c.edit)
					}
				})
				s.expectAdvice(c.cause, c.says)
			})
		})
	}
}

func TestPartialResponsesAreNoProofOfHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1000))
		traffic := chats{open: 1, turns: 1, system: 10, turn: 10}.begin(1)
		play(youngHistory, func() { s.query("m", traffic.next(), func(q *Query) { q.Partial = true }) })
		s.expectAdvice(api.CauseUnknown, "partial")
	})
}

func TestCachesOfARareModelAreMeasured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1000))
		traffic := chats{open: 1, turns: 100, system: 10, turn: 10}.begin(1)
		time.Sleep(10 * time.Second) // so that no query comes just before an upkeep
		for range 10 {
			s.query("m", traffic.next(), nil)
			time.Sleep(time.Minute)
		}
		m := s.expectAdvice(api.CauseNone, "")
		if want := s.fills()[keyOf("m")].Blocks * blockSize; m.CachedTokens != want {
			t.Errorf("%d cached tokens, want %d", m.CachedTokens, want)
		}
	})
}
