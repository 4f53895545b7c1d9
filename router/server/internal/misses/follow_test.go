package misses

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

// stray says what an engine computes for a conversation whose queries it never stores: nil, or other tokens.
type stray func(prompt []uint64, system int) []uint64

var strays = map[string]stray{
	"refused":           func([]uint64, int) []uint64 { return nil },
	"another tokenizer": func(prompt []uint64, _ int) []uint64 { return otherTokens(prompt) },
	"an image":          func(prompt []uint64, system int) []uint64 { return slices.Insert(prompt, system, 1, 2, 3) },
}

// Some conversations or all are never stored as queried, beside others that the caches evict. The engines store a prompt
// after a delay.
func TestOnlyBlocksThatWereHeldAreEvicted(t *testing.T) {
	for name, stray := range strays {
		for seed := range uint64(testtier.System.Size(2, 8)) {
			t.Run(fmt.Sprint(name, "/", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { playStrays(t, stray, seed) })
			})
		}
	}
}

func playStrays(t *testing.T, stray stray, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 7))
	s := newSite(t, 1+rng.IntN(3))
	mix := chats{open: 100 + rng.IntN(100), turns: 2 + rng.IntN(4), system: 2 + rng.IntN(6), turn: 4 + rng.IntN(8)}
	f := s.add("m", newFleet(2, mix.open*mix.turn/2))
	usual, strayed := mix.begin(seed), mix.begin(seed+100)
	strayShare := 1.0
	if seed%2 == 1 {
		strayShare = 0.2 + 0.4*rng.Float64()
	}
	var evicted, total float64
	play(110*time.Second, func() {
		var prompt, computed []uint64
		if rng.Float64() < strayShare {
			prompt = strayed.next()
			computed = stray(slices.Clone(prompt), mix.system)
		} else {
			prompt = usual.next()
			computed = prompt
		}
		held := s.ask("m", prompt)
		s.mu.Lock()
		defer s.mu.Unlock()
		total += float64(len(prompt))
		for _, hash := range blockhash.AppendSequence(nil, prompt)[held:] {
			if f.chains[hash] {
				evicted++
			}
		}
		time.AfterFunc(time.Duration(rng.Int64N(int64(time.Second))), func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			f.serve(computed)
		})
	})
	awaitReport()
	m := s.find("m")
	near(t, "evicted", m.Outcomes.Evicted, evicted/total)
	if evicted == 0 && (m.Outcomes.Evicted > 0 || m.Cause == api.CauseCapacity || m.Outcomes.Unknown < 0.5) {
		t.Errorf("nothing was evicted: %+v", m)
	}
}

func TestPromptIsFollowedThroughALongQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(1, 20))
		text := chats{}.begin(1)
		prompt := text.blocks(nil, 20)
		s.ask("m", prompt)
		for _, computed := range [][]uint64{prompt, text.blocks(nil, 20)} {
			time.Sleep(40 * time.Second)
			s.mu.Lock()
			f.serve(computed)
			s.mu.Unlock()
		}
		s.ask("m", prompt)
		awaitReport()
		if m := s.find("m"); m.Outcomes != (api.Outcomes{Evicted: 0.5, New: 0.5}) {
			t.Errorf("%+v", m)
		}
	})
}

func TestFollowingIsBoundedAndEnds(t *testing.T) {
	for stored, maxReads := range map[bool]int{true: 15, false: 80} { // per second
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			f := s.add("m", newFleet(1, 5000))
			follower, reads := s.meters[0].follower, 0
			follower.probe = func(ctx context.Context, q *Query) uint32 {
				s.mu.Lock()
				reads++
				s.mu.Unlock()
				return s.probe(ctx, q)
			}
			text := chats{}.begin(1)
			const seconds = 200
			for range 50 * seconds {
				prompt := text.blocks(nil, 4)
				s.ask("m", prompt)
				if stored {
					time.AfterFunc(300*time.Millisecond, func() {
						s.mu.Lock()
						defer s.mu.Unlock()
						f.serve(prompt)
					})
				}
				time.Sleep(20 * time.Millisecond)
			}
			time.Sleep(maxFollowTime + time.Second)
			s.mu.Lock()
			defer s.mu.Unlock()
			t.Logf("stored %v: %d reads a second", stored, reads/seconds)
			if reads > maxReads*seconds || follower.cost.Load() != 0 {
				t.Errorf("stored %v: %d reads, and a cost of %d is left", stored, reads, follower.cost.Load())
			}
		})
	}
}

// A followed prompt is read at all owners, so a fixed number of prompts per node would cost the square of the nodes.
func TestLargeClusterFollowsNoMorePrompts(t *testing.T) {
	followed := func(nodes int) (prompts int64) {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, nodes)
			s.add("m", newFleet(1, 20))
			text := chats{}.begin(1)
			play(10*time.Second, func() {
				for range 2 * nodes {
					s.ask("m", text.blocks(nil, 4))
				}
			})
			for _, m := range s.meters {
				prompts += m.follower.cost.Load() / minFollowCost // none is stored, so all are still followed
			}
		})
		return prompts
	}
	if small, large := followed(4), followed(32); large > small*11/10 || large < small*9/10 {
		t.Errorf("4 nodes follow %d prompts, and 32 nodes %d", small, large)
	}
}

func TestModelWithoutAnyScoreIsListed(t *testing.T) {
	for name, c := range map[string]struct {
		routed          reports.ModelTokens
		hitRate, atMost float64
	}{
		"silent engines":    {routed: reports.ModelTokens{Prompt: 100, Unscored: 100}, atMost: 1},
		"reporting engines": {routed: reports.ModelTokens{Prompt: 100, Unscored: 100, ReportedPrompt: 100, Unpredicted: 70}, hitRate: 0.7, atMost: 0.7},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 3)
			s.add("m", newFleet(1, 1000))
			s.routeEachSecond("m", c.routed, 3*time.Second)
			m := s.expectAdvice(api.CauseUnscored, "no scores for 100 %")
			if m.Outcomes != (api.Outcomes{Unknown: 1}) || m.HitRate != c.hitRate || m.HitRate+m.MaybeHeld != c.atMost {
				t.Errorf("%s: %+v", name, m)
			}
		})
	}
}

// The engines hit 80 %: beyond an image at which the scores end, or from a tier that publishes no events.
func TestNoBestRateIsBelowTheEngines(t *testing.T) {
	for name, edit := range map[string]func(*Query){
		"an image": func(q *Query) {
			q.Held = [numTiers]uint32{1, 1, 1, 1}
			q.Partial = true
		},
		"a silent tier": func(q *Query) { q.Held = [numTiers]uint32{1, 1, 1, 1} },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			s.add("m", newFleet(1, 1000))
			const prompt = 10 * 10 * blockSize
			s.routeEachSecond("m", reports.ModelTokens{Prompt: prompt, ReportedPrompt: prompt, Unpredicted: prompt * 7 / 10}, youngHistory)
			text := chats{}.begin(1)
			system := text.blocks(nil, 8)
			play(youngHistory, func() { s.query("m", text.blocks(slices.Clone(system), 2), edit) })
			awaitReport()
			m := s.find("m")
			if m.HitRate != 0.8 || m.MaybeHeld != 0 || m.Curve[1].HitRate < 0.8 || m.Unlimited < 0.8 || m.Unlimited > 0.81 || m.Collapsed {
				t.Errorf("%s: %+v", name, m)
			}
		})
	}
}

// The engines hit 80 % from a tier that publishes no events, but say so for only half of the requests.
func TestRangeCoversTheRateOfFewReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1000))
		const prompt = 10 * 10 * blockSize
		s.routeEachSecond("m", reports.ModelTokens{Prompt: prompt, ReportedPrompt: prompt / 2, Unpredicted: prompt * 7 / 20}, youngHistory)
		text := chats{}.begin(1)
		system := text.blocks(nil, 8)
		play(youngHistory, func() {
			s.query("m", text.blocks(slices.Clone(system), 2), func(q *Query) { q.Held = [numTiers]uint32{1, 1, 1, 1} })
		})
		awaitReport()
		m := s.find("m")
		near(t, "the hit rate", m.HitRate, 0.45)
		near(t, "its upper bound", m.HitRate+m.MaybeHeld, 0.8)
	})
}

func TestRoutersCountsLastAsLongAsTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add("m", newFleet(4, 1e5))
		traffic := chats{open: 21, turns: 2, system: 3, turn: 40}.begin(1)
		s.routeEachSecond("m", reports.ModelTokens{Prompt: 100}, youngHistory)
		play(youngHistory, func() { s.query("m", traffic.next(), nil) })
		time.Sleep(5 * time.Minute)
		if m := s.find("m"); m.OtherWorkerEstimated || strings.Contains(m.Advice, "ignores the scores") {
			t.Errorf("%+v", m)
		}
	})
}
