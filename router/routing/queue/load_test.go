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
