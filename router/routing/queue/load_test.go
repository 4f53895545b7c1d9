package queue

import (
	"math"
	"slices"
	"testing"
	"time"
)

func TestChatPassesABatchAtLittleCostInThroughput(t *testing.T) {
	for _, routers := range []int{1, 3} {
		for _, terms := range []Terms{batch, {Tenant: "batch", Priority: Low}} {
			for _, streamed := range []bool{true, false} {
				g := newRig(routers, 2, fewSlots)
				if !streamed {
					g.unstreamed = "batch"
				}
				g.clients(100, terms, 200, 60)
				g.run(time.Minute)
				for range 100 {
					g.add(chat, 200, 20)
					g.run(2 * time.Second)
				}
				delay := medianFirstToken(g.finished("chat", 0))
				used := (slotTime(g.finished("batch", time.Minute)) + slotTime(g.finished("chat", 0))) / (200 * 16)
				// In order of arrival, a chat would wait for 16 s. Slots would be used for 0.98 of the time.
				if delay > time.Second || used < 0.95 {
					t.Errorf("%d routers, %+v, streamed %v: first token after %v, slots used for %.3f", routers, terms, streamed, delay, used)
				}
			}
		}
	}
}

func TestTenantsShareEngineTimeByWeight(t *testing.T) {
	for _, routers := range []int{1, 3} {
		g := newRig(routers, 2, fewSlots)
		g.clients(200, Terms{Tenant: "many"}, 200, 20)
		g.clients(40, Terms{Tenant: "long"}, 200, 120)
		g.clients(100, Terms{Tenant: "heavy", Weight: 2}, 200, 60)
		g.run(6 * time.Minute)
		for tenant, want := range map[string]float64{"many": 0.25, "long": 0.25, "heavy": 0.5} {
			if got := slotTime(g.finished(tenant, time.Minute)) / (300 * 16); math.Abs(got/want-1) > 0.15 {
				t.Errorf("%d routers: %s has %.3f of the time, want %.2f", routers, tenant, got, want)
			}
		}
	}
}

func TestTenantsAtDifferentRoutersShareByWeightBesideIdleRouters(t *testing.T) {
	g := newRig(5, 2, engine{slots: 16, token: 10 * time.Microsecond, pass: 20 * time.Millisecond})
	g.routers[0].clients(100, Terms{Tenant: "heavy", Weight: 3}, 500, 100)
	g.run(5 * time.Second)
	g.routers[1].clients(100, batch, 500, 100)
	g.run(2 * time.Minute)
	if ratio := slotTime(g.finished("heavy", time.Minute)) / slotTime(g.finished("batch", time.Minute)); math.Abs(ratio/3-1) > 0.15 {
		t.Errorf("the weight 3 gets %.2f times as much as the weight 1", ratio)
	}
}

// A router that joins a full fleet learns no speed from responses that are not streamed.
func TestRouterWithWrongSpeedsGetsOnlyItsShare(t *testing.T) {
	for _, weight := range []float64{1, 3} {
		g := newRig(2, 2, engine{slots: 32, token: 50 * time.Microsecond, pass: 50 * time.Millisecond})
		g.unstreamed = "batch"
		g.routers[0].clients(200, Terms{Tenant: "batch", Weight: weight}, 50, 20)
		g.run(5 * time.Second)
		g.routers[1].clients(200, batch, 50, 20)
		g.run(time.Minute)
		done := map[*router]float64{}
		for _, j := range g.finished("batch", 25*time.Second) {
			done[j.router]++
		}
		if ratio := done[g.routers[0]] / done[g.routers[1]]; math.Abs(ratio/weight-1) > 0.15 {
			t.Errorf("the weight %v gets %.2f times as much as the new router's weight 1", weight, ratio)
		}
	}
}

func TestNoSlotIsLeftToAnIdleRouter(t *testing.T) {
	completed := func(routers int) int {
		g := newRig(routers, 1, engine{slots: 32, token: time.Microsecond, pass: 10 * time.Millisecond})
		g.unstreamed = "batch"
		g.routers[0].clients(100, Terms{Tenant: "batch", Priority: Low}, 100, 6)
		g.run(20 * time.Second)
		return len(g.finished("batch", 15*time.Second))
	}
	if alone, paired := completed(1), completed(2); paired < alone*99/100 {
		t.Errorf("%d short requests beside an idle router, and %d without it", paired, alone)
	}
}

// A picker cannot hold requests in some of Envoy's modes. They then count at its peers, but have no claim.
func TestRouterKeepsAShareBesideRequestsThatSkipAPeersQueue(t *testing.T) {
	g := newRig(2, 2, fewSlots)
	g.routers[0].clients(40, chat, 200, 60)
	g.run(time.Minute)
	g.eachStep = func() {
		for i, e := range g.engines {
			for len(e.waiting) < 20 {
				j := g.newJob(batch, 200, 60)
				j.router = g.routers[1]
				j.router.join(g.now, &j.Request)
				j.Send(g.now, j.Candidates(g.now), i)
			}
		}
	}
	g.run(3 * time.Minute)
	if own, others := len(g.finished("chat", 2*time.Minute)), len(g.finished("batch", 2*time.Minute)); own < others/5 {
		t.Errorf("%d requests beside the peer's %d", own, others)
	}
}

// The passes of this engine do not grow with the context, as with a model whose layers mostly have a short window.
func TestReserveForChatsIsBoundedWithLongContexts(t *testing.T) {
	g := newRig(1, 2, engine{slots: 32, token: time.Microsecond, pass: 20 * time.Millisecond})
	g.clients(200, Terms{Tenant: "batch", Priority: Low}, 100_000, 400)
	g.clients(1, chat, 100, 100)
	g.run(100 * time.Second)
	if used := slotTime(g.finished("batch", 40*time.Second)) / (60 * 64); used < 0.8 {
		t.Errorf("the batch uses %.2f of the slots", used)
	}
}

// Such a delay looks like a slow prefill for as long as requests come one at a time.
func TestDelayThatIsNoWaitCostsNoThroughput(t *testing.T) {
	for _, streamed := range []bool{true, false} {
		g := newRig(1, 2, engine{slots: 10_000, pass: 10 * time.Millisecond, latency: time.Second})
		if !streamed {
			g.unstreamed = "batch"
		}
		g.clients(1, batch, 5000, 20)
		g.run(5 * time.Minute)
		g.clients(99, batch, 5000, 20)
		g.clients(100, chat, 5000, 20)
		g.run(40 * time.Second)
		since := g.now - 20*time.Second
		const possible = 200 * 20 / 1.21
		if done := len(g.finished("batch", since)) + len(g.finished("chat", since)); float64(done) < 0.97*possible {
			t.Errorf("streamed %v: %d requests of %.0f", streamed, done, possible)
		}
	}
}

func medianFirstToken(jobs []*job) time.Duration {
	var delays []time.Duration
	for _, j := range jobs {
		delays = append(delays, j.firstToken-j.Arrival)
	}
	slices.Sort(delays)
	return delays[len(delays)/2]
}

func TestSlowDownloadsBesideQuickChatsCostNoThroughput(t *testing.T) {
	g := newRig(1, 2, engine{slots: 10_000, token: time.Microsecond, pass: 10 * time.Millisecond})
	g.download = map[string]time.Duration{"batch": 2 * time.Second}
	g.clients(4, chat, 500, 100)
	g.run(time.Minute)
	g.clients(200, batch, 2000, 20)
	g.run(time.Minute)
	const possible = 200 * 30 / 2.21
	if done := len(g.finished("batch", g.now-30*time.Second)); float64(done) < 0.97*possible {
		t.Errorf("%d requests of %.0f", done, possible)
	}
}
