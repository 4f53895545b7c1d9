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
				s.mu.Lock()
				s.index++
				g, _ := s.catalog.View().Group(keyOf("m"))
				err := s.catalog.Learn(s.index, g.ID, catalog.Traits{Hybrid: c.hybrid})
				s.mu.Unlock()
				if err != nil {
					t.Fatal(err)
				}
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

func TestTrafficThatCannotHitIsNoProblem(t *testing.T) {
	for name, c := range map[string]struct {
		copies, blocks int
		unscored       uint64
		edit           func(*Query)
		cause, says    string
	}{
		"nothing is shared":           {copies: 1, blocks: 20, cause: api.CauseNoReuse, says: "share little"},
		"nothing is shared or scored": {copies: 1, blocks: 20, unscored: 75, cause: api.CauseNoReuse, says: "share little"},
		"shorter than a block":        {copies: 1, edit: func(q *Query) { q.MoreNew = 12 }, cause: api.CauseUnknown, says: "average 12 tokens"},
		"copies that come at once":    {copies: 8, blocks: 20, edit: unmatched, cause: api.CauseUnknown, says: "still computing"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t, 1)
				s.add("m", newFleet(1, 1000))
				s.routed = map[catalog.GroupKey]reports.ModelTokens{keyOf("m"): {Prompt: 100, Unscored: c.unscored}}
				text := chats{}.begin(1)
				play(20*time.Second, func() {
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
		play(20*time.Second, func() { s.query("m", traffic.next(), func(q *Query) { q.Partial = true }) })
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
