package misses

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/server/internal/reports"
)

var firstMix = flag.Uint64("misses.seed", 0, "the seed of the first generated mix")

// mixRun is a generated mix of chats, whose requests arrive at random.
type mixRun struct {
	*site
	fleet   *fleet
	traffic *chats
	rng     *rand.Rand
	rate    float64 // requests per second
	ours    bool    // the router reports what it has lost
}

func newMixRun(t *testing.T, seed uint64, rate float64) *mixRun {
	rng := rand.New(rand.NewPCG(seed, 11))
	mix := chats{open: int(5+rate) * (1 + rng.IntN(2)), turns: 4 + rng.IntN(8), system: 6 + rng.IntN(30), turn: 3 + rng.IntN(5)}
	r := &mixRun{site: newSite(t, 1+rng.IntN(3)), traffic: mix.begin(seed), rng: rng, rate: rate, ours: seed%2 == 0}
	r.fleet = r.add("m", newFleet(4, 2*mix.open*mix.turns*mix.turn+mix.system))
	return r
}

// missed returns the share that the chosen engines have lacked since the truth was reset.
func (r *mixRun) missed() float64 {
	return 1 - ratio(r.fleet.truth.Device-r.fleet.elsewhere, r.fleet.total)
}

// watch sends requests for a time, or until the figures satisfy until. It returns the last figures and the time taken.
func (r *mixRun) watch(d time.Duration, next func() []uint64, until func(*api.ModelMisses) bool) (m api.ModelMisses, took time.Duration) {
	began := time.Now()
	for look := began; time.Since(began) < d; {
		time.Sleep(time.Duration(r.rng.ExpFloat64() / r.rate * float64(time.Second)))
		prompt := next()
		lost := r.fleet.elsewhere
		r.query("m", prompt, nil)
		if r.ours {
			r.route("m", reports.ModelTokens{Prompt: uint64(len(prompt) * blockSize), OtherWorker: uint64(r.fleet.elsewhere-lost) * blockSize})
		}
		if time.Since(look) < time.Second {
			continue
		}
		look = time.Now()
		if models := r.meters[0].Misses().Models; len(models) > 0 {
			m = models[0]
			if until(&m) {
				break
			}
		}
	}
	return m, time.Since(began)
}

func collapsed(m *api.ModelMisses) bool { return m.Collapsed }

// faults make a prompt miss more if due is set.
var faults = map[string]func(r *mixRun, prompt []uint64, due bool){
	api.CauseChangedPrefix: func(r *mixRun, prompt []uint64, due bool) {
		if due {
			prompt[2] = r.rng.Uint64()
		}
	},
	api.CauseNoReuse: func(r *mixRun, prompt []uint64, due bool) {
		if due {
			r.traffic.blocks(prompt[:0], len(prompt))
		}
	},
	api.CauseRouting: func(r *mixRun, _ []uint64, due bool) { r.fleet.ignoreScores = due },
	api.CauseCapacity: func(r *mixRun, _ []uint64, due bool) {
		r.mu.Lock()
		defer r.mu.Unlock()
		if due && r.fleet.total > 0 {
			r.fleet.capacity = max(r.fleet.capacity*19/20, r.traffic.system+r.traffic.open*r.traffic.turn/4)
		}
	},
}

// A fault strikes only as often as it takes to double the share that the engines miss.
func TestDoubledMissesAreNamedInTime(t *testing.T) {
	for _, c := range []struct {
		rate            float64
		healthy, within time.Duration
	}{
		{0.2, 30 * time.Minute, 10 * time.Minute},
		{200, 150 * time.Second, 2 * time.Minute},
	} {
		for cause, fault := range faults {
			for i := range uint64(testtier.Long.Size(1, 10)) {
				t.Run(fmt.Sprint(c.rate, "/", cause, "/", *firstMix+i), func(t *testing.T) {
					if c.rate > 1 {
						testtier.System.Require(t)
					}
					synctest.Test(t, func(t *testing.T) {
						r := newMixRun(t, *firstMix+i, c.rate)
						r.ours = r.ours || cause == api.CauseRouting // otherwise that loss is estimated, and too low
						r.watch(c.healthy/5, r.traffic.next, collapsed)
						r.fleet.resetTruth()
						if m, _ := r.watch(c.healthy*4/5, r.traffic.next, collapsed); m.Collapsed {
							t.Fatalf("before the fault: %+v", m)
						}
						usual := r.missed()
						r.fleet.resetTruth()
						m, took := r.watch(c.within, func() []uint64 {
							prompt := r.traffic.next()
							fault(r, prompt, r.missed() < 2*usual)
							return prompt
						}, func(m *api.ModelMisses) bool { return m.Collapsed && m.Cause == cause })
						t.Logf("the engines miss %.3f instead of %.3f; after %v: %s", r.missed(), usual, took.Round(time.Second), m.Advice)
						if !m.Collapsed || m.Cause != cause {
							t.Errorf("%+v", m)
						}
					})
				})
			}
		}
	}
}

func TestSteadyMixesGiveNoWarning(t *testing.T) {
	testtier.System.Require(t)
	for _, rate := range []float64{0.02, 0.2, 2} {
		for i := range uint64(testtier.Long.Size(1, 20)) {
			synctest.Test(t, func(t *testing.T) {
				r := newMixRun(t, *firstMix+i, rate)
				if m, _ := r.watch(time.Duration(1500/rate)*time.Second, r.traffic.next, collapsed); m.Collapsed {
					t.Errorf("seed %d at %v requests a second: %+v", *firstMix+i, rate, m)
				}
			})
		}
	}
}

func TestCollapseIsReportedAtAnyRate(t *testing.T) {
	for _, rate := range []float64{0.02, 0.2, 0.8} {
		synctest.Test(t, func(t *testing.T) {
			r := newMixRun(t, 1, rate)
			r.traffic.stamped = true
			forQueries := func(n float64) time.Duration { return time.Duration(n/rate) * time.Second }
			r.watch(forQueries(120), r.traffic.next, collapsed)
			healthy := func(m *api.ModelMisses) bool { return !m.Collapsed }
			if m, _ := r.watch(forQueries(200), r.traffic.next, healthy); !m.Collapsed || m.Cause != api.CauseChangedPrefix {
				t.Errorf("at %v requests a second: %+v", rate, m)
			}
		})
	}
}

func TestRiseLastsAsLongAsItsFaultButNotForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newMixRun(t, 1, 0.2)
		r.traffic = chats{open: 1, turns: 1, system: 9, turn: 2}.begin(1)
		longer := func() []uint64 { return r.traffic.blocks(r.traffic.next(), 6) }
		healthy := func(m *api.ModelMisses) bool { return !m.Collapsed }
		r.watch(10*time.Minute, r.traffic.next, collapsed)
		r.watch(10*time.Minute, longer, collapsed)
		if m, _ := r.watch(30*time.Minute, longer, healthy); !m.Collapsed || m.MissRise < 2 {
			t.Errorf("during the fault: %+v", m)
		}
		if m, _ := r.watch(10*time.Minute, r.traffic.next, healthy); m.Collapsed {
			t.Errorf("after it: %+v", m)
		}
		if !testtier.System.Runs() {
			return
		}
		r.watch(15*time.Minute, longer, collapsed)
		if m, took := r.watch(usualTime, longer, healthy); m.Collapsed || took < time.Hour {
			t.Errorf("after a change of %v: %+v", took, m)
		}
	})
}

func TestOneLongPromptIsNoRise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newMixRun(t, 1, 0.2)
		r.watch(30*time.Minute, r.traffic.next, collapsed)
		r.query("m", r.traffic.blocks(nil, 2000), nil)
		if m, _ := r.watch(10*time.Minute, r.traffic.next, collapsed); m.Collapsed {
			t.Errorf("%+v", m)
		}
	})
}

func TestYoungHistoryGivesNoVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.add("m", newFleet(4, 1500))
		traffic := chats{open: 150, turns: 6, system: 20, turn: 20}.begin(1)
		request := func() { s.query("m", traffic.next(), nil) }
		expectNoVerdict := func() {
			t.Helper()
			if m := s.find("m"); m.Cause != api.CauseUnknown || !strings.Contains(m.Advice, "too young") || m.Collapsed {
				t.Errorf("%+v", m)
			}
		}
		play(7*time.Second, request)
		expectNoVerdict()
		play(90*time.Second, request)
		keeper := s.find("m").Node
		s.mu.Lock()
		s.alive = slices.DeleteFunc(slices.Clone(s.alive), func(name string) bool { return name == keeper })
		s.mu.Unlock()
		play(25*time.Second, request)
		expectNoVerdict()
		play(youngHistory, request)
		if m := s.find("m"); m.Cause != api.CauseCapacity || !strings.Contains(m.Advice, "times the capacity would hit") {
			t.Errorf("%+v", m)
		}
	})
}
