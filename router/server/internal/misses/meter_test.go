package misses

import (
	"fmt"
	"math"
	"math/bits"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/indexer/blockhash"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
	"github.com/kvcluster/kvcluster/shard/catalog"
)

// tolerance is the largest error of a share.
const tolerance = 0.05

func near(t *testing.T, what string, got, want float64) {
	t.Helper()
	t.Logf("%s: %.3f, truth %.3f", what, got, want)
	if math.Abs(got-want) > tolerance {
		t.Errorf("%s is %.3f, but the truth is %.3f", what, got, want)
	}
}

func compareOutcomes(t *testing.T, got *api.Outcomes, f *fleet) {
	t.Helper()
	near(t, "held", got.Held(), f.truth.Device/f.total)
	near(t, "evicted", got.Evicted, f.truth.Evicted/f.total)
	near(t, "changed", got.ChangedPrefix, f.truth.ChangedPrefix/f.total)
	near(t, "new", got.New, f.truth.New/f.total)
	near(t, "unknown", got.Unknown, 0)
}

var healthyChats = chats{open: 20, turns: 8, system: 40, turn: 10}

// play calls request ten times a second.
func play(d time.Duration, request func()) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		request()
	}
}

func awaitReport() { time.Sleep(reportEvery + 2*settle) }

func unmatched(q *Query) { q.Held = [numTiers]uint32{} }

// otherTokens returns a prompt's hashes under another tokenizer.
func otherTokens(prompt []uint64) []uint64 {
	other := make([]uint64, len(prompt))
	for i, hash := range prompt {
		other[i] = ^hash
	}
	return other
}

func mistokenized(q *Query) {
	q.Hashes = otherTokens(q.Hashes)
	unmatched(q)
}

// Each cause is planted beside a healthy model.
func TestPlantedCauses(t *testing.T) {
	bySequence := func(q *Query) {
		q.Hashes = blockhash.AppendSequence(nil, q.Hashes)
		q.Sequence = true
	}
	for name, c := range map[string]struct {
		chats        chats
		capacity     int
		ignoreScores bool
		edit         func(*Query)
		cause, says  string
		collapsed    bool
	}{
		"a timestamp":                    {chats: chats{open: 30, turns: 4, system: 60, turn: 20, stamped: true}, capacity: 1e5, cause: api.CauseChangedPrefix, says: "tokens 33 to 48", collapsed: true},
		"a timestamp, single turns":      {chats: chats{open: 1, turns: 1, system: 50, turn: 40, stamped: true}, capacity: 1e5, cause: api.CauseChangedPrefix, says: "tokens 33 to 48", collapsed: true},
		"small caches":                   {chats: chats{open: 100, turns: 5, system: 8, turn: 50}, capacity: 700, cause: api.CauseCapacity, says: "times the capacity", collapsed: true},
		"scores are ignored":             {chats: chats{open: 41, turns: 4, system: 8, turn: 50}, capacity: 1e5, ignoreScores: true, cause: api.CauseRouting, says: "follow the scores", collapsed: true},
		"no reuse":                       {chats: chats{open: 1, turns: 1, system: 4, turn: 100}, capacity: 1e4, cause: api.CauseNoReuse, says: "are new"},
		"a timestamp in sequence hashes": {chats: chats{open: 30, turns: 4, system: 60, turn: 20, stamped: true}, capacity: 1e5, edit: bySequence, cause: api.CauseUnknown, says: "either new or follow a changed prefix"},
		"another tokenizer":              {chats: healthyChats, capacity: 1e5, edit: mistokenized, cause: api.CauseNoMatch, says: "tokenizer", collapsed: true},
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprint(name, "/", nodes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newSite(t, nodes)
					s.add("healthy", newFleet(4, 1e4))
					f := s.add("ill", newFleet(4, c.capacity))
					f.ignoreScores = c.ignoreScores
					healthy, ill := healthyChats.begin(1), c.chats.begin(uint64(nodes))
					play(110*time.Second, func() {
						s.query("healthy", healthy.next(), nil)
						s.query("ill", ill.next(), c.edit)
					})
					awaitReport()
					if m := s.find("healthy"); m.Cause != api.CauseNone || m.Collapsed {
						t.Errorf("the healthy model: %+v", m)
					}
					m := s.find("ill")
					if m.Cause != c.cause || !strings.Contains(m.Advice, c.says) || m.Collapsed != c.collapsed {
						t.Errorf("%+v", m)
					}
					if c.edit == nil {
						compareOutcomes(t, &m.Outcomes, f)
						near(t, "another worker", m.OtherWorker, f.elsewhere/f.total)
					}
				})
			})
		}
	}
}

// Only the system prompt is queried three times, and it spreads over the workers under any router.
func TestShortChatsDoNotBlameTheRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(4, 1e5))
		traffic := chats{open: 21, turns: 2, system: 3, turn: 40}.begin(1)
		play(time.Minute, func() { s.query("m", traffic.next(), nil) })
		awaitReport()
		m := s.find("m")
		near(t, "another worker", m.OtherWorker, f.elsewhere/f.total)
		if m.Cause != api.CauseUnknown || m.Collapsed || !strings.Contains(m.Advice, "or the router ignores") {
			t.Errorf("%+v", m)
		}
	})
}

// The curve is compared with fleets that get the same prompts, and have the other capacities.
func TestCurve(t *testing.T) {
	for _, capacity := range []int{500, 1500, 4000} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 3)
			s.add("m", newFleet(4, capacity))
			var others []*fleet
			for _, factor := range capacities {
				others = append(others, newFleet(4, int(factor*float64(capacity))))
			}
			traffic := chats{open: 120, turns: 6, system: 10, turn: 25}.begin(7)
			request := func() {
				prompt := traffic.next()
				s.query("m", prompt, nil)
				for _, f := range others {
					f.serve(prompt)
				}
			}
			play(time.Minute, request)
			for _, f := range others {
				f.resetTruth()
			}
			play(115*time.Second, request)
			awaitReport()
			for i, p := range s.find("m").Curve {
				near(t, fmt.Sprint(p.Capacity, " times ", capacity), p.HitRate, others[i].truth.Device/others[i].total)
			}
		})
	}
}

// At a high level, hardly a block of a short system prompt is sampled.
func TestShortSystemPromptIsFoundInHeavyTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(2, 1000))
		traffic := chats{open: 1, turns: 1, system: 12, turn: 8, stamped: true}.begin(5)
		s.query("m", traffic.next(), nil)
		awaitReport()
		s.meters[0].deliver(&message{Batches: []batch{{Model: "m", Group: "default", BlockSize: blockSize, Level: 6, Thinned: true}}})
		play(110*time.Second, func() { s.query("m", traffic.next(), nil) })
		awaitReport()
		m := s.find("m")
		compareOutcomes(t, &m.Outcomes, f)
	})
}

// Many models leave each one few scans, although every block is still sampled.
func TestFiguresWithoutAnErrorAreExact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		fleets, traffic := make([]*fleet, 16), make([]*chats, 16)
		for i := range fleets {
			fleets[i] = s.add(fmt.Sprint("m", i), newFleet(1, 100))
			traffic[i] = chats{open: 10, turns: 4, system: 4, turn: 4, stamped: true}.begin(uint64(i))
		}
		play(5*time.Second, func() {
			for i := range fleets {
				s.query(fmt.Sprint("m", i), traffic[i].next(), nil)
			}
		})
		awaitReport()
		for i, f := range fleets {
			m, truth := s.find(fmt.Sprint("m", i)), f.truth.ChangedPrefix/f.total
			if m.Error != 0 || math.Abs(m.Outcomes.ChangedPrefix-truth) > 0.001 {
				t.Errorf("%s has %.3f ± %.3f changed, but the truth is %.3f", m.Model, m.Outcomes.ChangedPrefix, m.Error, truth)
			}
		}
	})
}

func TestPromptWithAPartialResponseIsRemembered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(1, 20))
		text := chats{}.begin(1)
		prompt := text.blocks(nil, 20)
		s.query("m", prompt, func(q *Query) { q.Partial = true })
		time.Sleep(20 * time.Second)
		s.mu.Lock()
		f.serve(text.blocks(nil, 20))
		s.mu.Unlock()
		s.query("m", prompt, nil)
		awaitReport()
		if m := s.find("m"); m.Outcomes != (api.Outcomes{Evicted: 0.5, Unknown: 0.5}) {
			t.Errorf("%+v", m)
		}
	})
}

func TestFailoverSaysWhatItCannotKnow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add("m", newFleet(4, 10_000))
		traffic := chats{open: 1, turns: 1, system: 4, turn: 50}.begin(1)
		request := func() { s.query("m", traffic.next(), nil) }
		play(90*time.Second, request)
		before := s.find("m")
		s.mu.Lock()
		s.alive = slices.DeleteFunc(slices.Clone(s.alive), func(name string) bool { return name == before.Node })
		s.mu.Unlock()
		play(20*time.Second, request)
		if m := s.find("m"); before.Restarted || !m.Restarted || m.Node == before.Node || m.Cause != api.CauseUnknown || m.Outcomes.New > 0.01 || m.HistorySeconds > 20 {
			t.Errorf("before the failover %+v, and after it %+v", before, m)
		}
		play(90*time.Second, request)
		if m := s.find("m"); m.Cause != api.CauseNoReuse || m.Outcomes.Unknown > 0 {
			t.Errorf("once the history covers the caches: %+v", m)
		}
	})
}

func TestTurnsThatTheIndexHasNotSeenCountAsEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		f := s.add("m", newFleet(1, 150))
		traffic := chats{open: 1, turns: 1, turn: 100}.begin(1)
		first := traffic.blocks(nil, 20)
		second := traffic.blocks(slices.Clone(first), 60)
		s.query("m", first, nil)
		time.Sleep(time.Second)
		s.mu.Lock()
		f.serve(second)
		s.mu.Unlock()
		s.query("m", traffic.blocks(nil, 180), nil)
		time.Sleep(20 * time.Second)
		s.query("m", traffic.blocks(second, 20), func(q *Query) { q.SentBefore = 80 })
		awaitReport()
		if m := s.find("m"); math.Abs(m.Outcomes.Evicted-80.0/300) > 0.001 || math.Abs(m.EvictedAfter.P50Seconds-20) > 2 {
			t.Errorf("%+v, evicted after %+v", m, m.EvictedAfter)
		}
	})
}

func TestExactTotals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add("m", newFleet(1, 1000))
		s.route("m", reports.ModelTokens{Prompt: 2000, OtherWorker: 140, Pulled: 100, Unscored: 100 * blockSize})
		traffic := chats{}.begin(1)
		s.query("m", traffic.blocks(nil, 50), func(q *Query) {
			q.Held = [numTiers]uint32{5, 15, 30, 50}
			q.MoreHeld = 3 * blockSize
			q.MoreNew = 17 * blockSize
		})
		s.query("m", traffic.blocks(nil, 30), func(q *Query) { q.Partial = true })
		awaitReport()
		m := s.find("m")
		want := api.Outcomes{Device: 0.04, Host: 0.05, Disk: 0.075, Pool: 0.10, New: 0.085, Unknown: 0.65}
		if m.Pulled != 0.05 {
			t.Errorf("the pulled share is %g", m.Pulled)
		}
		if m.Outcomes != want || m.HitRate != 0.195 || m.MaybeHeld != 0.65 || m.Unscored != 0.5 || m.OtherWorkerEstimated || m.Cause != api.CauseUnscored || m.PromptTokens != 200*blockSize {
			t.Errorf("%+v", m)
		}
	})
}

func TestIdleModelKeepsItsFiguresForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add("m", newFleet(1, 1000))
		traffic := chats{open: 1, turns: 1, system: 10, turn: 10}.begin(1)
		play(20*time.Second, func() { s.query("m", traffic.next(), mistokenized) })
		awaitReport()
		if m := s.find("m"); !m.Collapsed {
			t.Errorf("without any match: %+v", m)
		}
		time.Sleep(50 * time.Minute)
		if m := s.find("m"); m.Collapsed || m.Queries != 200 || m.IdleSeconds < 3000 {
			t.Errorf("after 50 minutes: %+v", m)
		}
		time.Sleep(15 * time.Minute)
		for _, m := range s.meters {
			if models := m.Misses().Models; len(models) > 0 || len(*m.observers.Load()) > 0 {
				t.Errorf("after an hour: %+v", models)
			}
		}
	})
}

func TestSamplesBecomeDenserAfterABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.add("m", newFleet(1, 1000))
		traffic := chats{}.begin(1)
		s.query("m", traffic.blocks(nil, 50_000), nil)
		errorAfter := func(minutes int) float64 {
			for range 2 * minutes {
				s.query("m", traffic.blocks(nil, 10), nil)
				time.Sleep(30 * time.Second)
			}
			return s.find("m").Error
		}
		if thinned, later := errorAfter(50), errorAfter(70); thinned == 0 || later != 0 {
			t.Errorf("the error is %v after the burst, and %v two hours later", thinned, later)
		}
	})
}

func TestMemoryOfManyModels(t *testing.T) {
	testtier.System.Require(t)
	synctest.Test(t, func(t *testing.T) {
		heap := func() uint64 {
			var stats runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&stats)
			return stats.HeapAlloc
		}
		s := newSite(t, 1)
		for i := range 500 {
			s.add(fmt.Sprint("m", i), newFleet(1, 0))
		}
		before, most := heap(), uint64(0)
		traffic := chats{}.begin(1)
		prompt := traffic.blocks(nil, 60)
		for second := range 150 {
			for _, g := range s.View().Groups() {
				s.meters[0].Observe(&Query{Group: g, Hashes: traffic.blocks(prompt[:second%50], 10)})
			}
			time.Sleep(time.Second)
			if second%10 == 0 {
				most = max(most, heap()-before)
			}
		}
		t.Logf("%d models take at most %.1f MiB", len(s.meters[0].Misses().Models), float64(most)/(1<<20))
		if most > 32<<20 {
			t.Errorf("500 models take %d MiB", most>>20)
		}
	})
}

func FuzzMessage(f *testing.F) {
	b := batch{Model: "m", BlockSize: 1, Totals: totals{Queries: 1, Missed: 2}, samples: []sample{{Chain: 1}, {Chain: 1, Flags: wasSent}}}
	b.Found = []foundBlock{{Chain: 1}}
	kept := newModel(1, time.Now())
	f.Add((&message{Batches: []batch{b}, Reports: []report{kept.report(time.Now())}}).encode())
	f.Fuzz(func(t *testing.T, body []byte) {
		received, _ := decodeMessage(body)
		for _, b := range received.Batches {
			now := time.Now()
			kept := newModel(b.BlockSize, now)
			kept.accept(&b, now)
			kept.classify(minBlocks, now.Add(time.Minute))
			if r := kept.report(now); r.isValid() {
				advise(r)
			}
		}
		for _, r := range received.Reports {
			if m := advise(r); m.Advice == "" {
				t.Errorf("no advice for %+v", r)
			}
		}
	})
}

func BenchmarkObserve(b *testing.B) {
	s := newSite(b, 1)
	s.add("m", newFleet(1, 0))
	g, _ := s.View().Group(keyOf("m"))
	traffic := chats{}.begin(1)
	q := Query{Group: g, Hashes: traffic.blocks(nil, 1000), Held: [numTiers]uint32{600, 600, 600, 600}}
	for i := 0; b.Loop(); i++ {
		q.Hashes[i%1000]++
		s.meters[0].Observe(&q)
	}
}

// The few blocks of a prompt that the caches keep losing are either not sampled, or count for too many.
func TestErrorCoversAFewBlocksThatAreMostMisses(t *testing.T) {
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			f := s.add("m", newFleet(1, 4))
			traffic := chats{}.begin(seed)
			lost := traffic.blocks(nil, 8)
			s.query("m", lost, nil)
			awaitReport()
			s.meters[0].deliver(&message{Batches: []batch{{Model: "m", Group: "default", BlockSize: blockSize, Level: 3, Thinned: true}}})
			play(110*time.Second, func() {
				s.query("m", traffic.blocks(nil, 4), nil)
				time.Sleep(20 * time.Millisecond)
				s.query("m", lost, nil)
			})
			awaitReport()
			m, truth := s.find("m"), f.truth.New/f.total
			if math.Abs(m.Outcomes.New-truth) > m.Error {
				t.Errorf("seed %d: %.3f ± %.3f is new, but the truth is %.3f", seed, m.Outcomes.New, m.Error, truth)
			}
		})
	}
}

func TestLongPromptIsThinnedWhileItIsSampled(t *testing.T) {
	g := &catalog.Group{BlockSize: 1}
	random := chats{}.begin(1).blocks(nil, 1<<20)
	for name, prompt := range map[string][]uint64{"random": random, "periodic": slices.Repeat(random[:64], 1<<14)} {
		o := newObserver(g, 0, 1)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		o.observe(&Query{Group: g, Hashes: prompt, Partial: true}, new(frequentBlocks), newSketchBudget())
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > 2<<20 {
			t.Errorf("%s: %d KiB were allocated", name, allocated>>10)
		}

		got := o.take(0, false, 1)
		want := 0
		var b block
		for _, hash := range prompt {
			b = b.next(hash)
			if bits.LeadingZeros64(b.content) >= int(got.Level) {
				want++
			}
		}
		if len(got.samples) != want || want > samplesPerNode || !got.Thinned {
			t.Errorf("%s: %d samples of %d blocks of level %d; thinned: %v", name, len(got.samples), want, got.Level, got.Thinned)
		}
	}
}
