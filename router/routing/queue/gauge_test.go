package queue

import (
	"testing"
	"time"
)

// An engine may have its metrics turned off, or behind another key.
func TestSlowStreamsHoldNoOtherRequestWithoutAGauge(t *testing.T) {
	g := newRig(1, 1, engine{slots: 256, token: fewSlots.token, pass: 10 * time.Millisecond, noGauge: true})
	for range 30 {
		g.add(chat, 500, 20)
		g.run(time.Second)
	}
	g.download = map[string]time.Duration{"chat": time.Minute}
	for range 3 {
		g.add(chat, 500, 20)
	}
	g.run(5 * time.Second)
	if g.add(chat, 500, 20).waits() {
		t.Error("a request waits for the downloads of three others")
	}
}

func TestSmallEngineDoesNotLimitALargeOneWithoutAGauge(t *testing.T) {
	g := newRig(1, 2, fewSlots)
	g.engines[1].slots = 100
	g.engines[1].noGauge = true
	g.unstreamed = "batch"
	g.clients(30, batch, 200, 60)
	g.run(time.Minute)
	g.clients(170, batch, 200, 60)
	g.run(2 * time.Minute)
	if used := slotTime(g.finished("batch", 2*time.Minute)) / (60 * 108); used < 0.8 {
		t.Errorf("slots are used for %.3f", used)
	}
}

// Clients may also call the engines themselves, or through a router that shares no load and has no queue.
func TestRouterKeepsItsShareBesideAnUnknownFlood(t *testing.T) {
	for _, unstreamed := range []string{"none", "chat"} {
		g := newRig(2, 2, fewSlots)
		g.apart = true
		g.unstreamed = unstreamed
		var client func(router int, terms Terms)
		client = func(router int, terms Terms) {
			j := g.newJob(terms, 200, 30+g.random.IntN(61))
			j.router = g.routers[router]
			j.then = func() { client(router, terms) }
			if j.add().waits() && terms == batch {
				j.router.force(g.now, &j.Request)
			}
		}
		for range 48 {
			client(0, chat)
			client(1, batch)
		}
		g.run(4 * time.Minute)
		own := len(g.finished("chat", time.Minute))
		if others := len(g.finished("batch", time.Minute)); own < others*9/10 {
			t.Errorf("unstreamed %s: %d requests beside the flood's %d, with as many clients", unstreamed, own, others)
		}
	}
}

func TestBurstThatAPeerHasYetToReportOpensNoRank(t *testing.T) {
	g := fullRig(t, 1)
	q := g.routers[0]
	waiting := q.Len()
	q.balancer.Gauge(g.now, &q.loads[0], fewSlots.slots, 100)
	q.Dispatch(g.now)
	if q.Len() < waiting-2 {
		t.Errorf("%d of %d requests still wait", q.Len(), waiting)
	}
}

// A busy engine may take seconds to answer.
func TestFloodWaitsForAReadingOfTheGauge(t *testing.T) {
	for name, chats := range map[string]int{"beside chats": 1, "before any chat": 0} {
		g := newRig(1, 1, engine{slots: 8, token: fewSlots.token, pass: time.Second, gaugeFrom: 5 * time.Second})
		g.unstreamed = "batch"
		g.clients(chats, chat, 200, 60)
		g.clients(80, Terms{Tenant: "batch", Priority: Low}, 200, 60)
		g.run(10 * time.Second)
		if waiting := len(g.engines[0].waiting); waiting > 12 {
			t.Errorf("%s: %d requests wait inside the engine", name, waiting)
		}
	}
}

// vLLM's gauge shows neither the requests that it still tokenizes, nor those that arrived during the last passes.
func TestFloodWaitsUntilTheGaugeShowsIt(t *testing.T) {
	for _, routers := range []int{1, 3} {
		g := newRig(routers, 1, engine{slots: 8, token: fewSlots.token, pass: time.Second, gaugeLag: 1500 * time.Millisecond})
		g.unstreamed = "batch"
		g.clients(80, Terms{Tenant: "batch", Priority: Low}, 200, 60)
		g.run(10 * time.Second)
		if waiting := len(g.engines[0].waiting); waiting > 16 {
			t.Errorf("%d routers: %d requests wait inside the engine", routers, waiting)
		}
	}
}

// A flood keeps vLLM's API server busy, so that a reading times out just when it matters.
func TestFailedReadingLetsNoFloodIn(t *testing.T) {
	g := newRig(1, 1, engine{slots: 8, token: fewSlots.token, pass: time.Second, noGauge: true})
	g.unstreamed = "batch"
	g.clients(80, Terms{Tenant: "batch", Priority: Low}, 200, 60)
	g.run(700 * time.Millisecond)
	g.engines[0].noGauge = false
	g.run(10 * time.Second)
	if waiting := len(g.engines[0].waiting); waiting > 12 {
		t.Errorf("%d requests wait inside the engine", waiting)
	}
}

func TestFloodYieldsToATenantBetweenItsRequests(t *testing.T) {
	g := newRig(1, 1, fewSlots)
	g.unstreamed = "batch"
	g.add(chat, 200, 5)
	g.run(5 * time.Second)
	g.clients(80, batch, 200, 600)
	g.run(5 * time.Second)
	if waiting := len(g.engines[0].waiting); waiting > 12 {
		t.Errorf("%d requests wait inside the engine", waiting)
	}
}

func TestLowPriorityFillsALargeEngineWithinSeconds(t *testing.T) {
	for _, gauge := range []string{"exact", "missing", "blind"} {
		g := newRig(1, 1, engine{slots: 256, token: time.Microsecond, pass: time.Second, noGauge: gauge == "missing", blindGauge: gauge == "blind"})
		g.unstreamed = "batch"
		g.clients(300, Terms{Tenant: "batch", Priority: Low}, 200, 60)
		g.run(8 * time.Second)
		if running := len(g.engines[0].running); running < 256 {
			t.Errorf("%s gauge: %d requests run", gauge, running)
		}
	}
}
