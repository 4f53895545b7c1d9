package queue

import (
	"testing"
	"time"
)

// Clients that are set up for llm-d send a time per token as a mere hint, whatever their engines can do.
func TestPaceThatNoWaitCanGiveCostsNoThroughput(t *testing.T) {
	const pass = 20 * time.Millisecond
	completed := func(terms Terms) int {
		g := newRig(1, 2, engine{slots: 100, token: 10 * time.Microsecond, pass: pass})
		g.clients(20, terms, 200, 60)
		g.run(2 * time.Minute)
		return len(g.finished(terms.Tenant, time.Minute))
	}
	possible := completed(chat)
	for _, pace := range []time.Duration{pass / 2, pass * 5 / 4, pass * 3 / 2, pass * 7 / 4, 2 * pass, 4 * pass} {
		if got := completed(Terms{Tenant: "chat", Pace: pace}); got < possible*97/100 {
			t.Errorf("with %v for each token: %d requests of %d", pace, got, possible)
		}
	}
}

func TestRequestWaitsForARankThatKeepsItsPace(t *testing.T) {
	g := newRig(1, 1, engine{slots: 100, token: 10 * time.Microsecond, pass: 20 * time.Millisecond})
	for i := range 40 {
		g.add(chat, 200+500*(i%8), 60)
		g.run(2 * time.Second)
	}
	for range 20 {
		g.add(chat, 50_000, 5000)
	}
	g.run(time.Minute)
	if j := g.add(Terms{Tenant: "chat", Pace: time.Second}, 200, 60); j.waits() {
		t.Error("a request with a loose pace waits")
	}
	if j := g.add(Terms{Tenant: "chat", Pace: 60 * time.Millisecond}, 200, 60); !j.waits() {
		t.Error("a request has joined long contexts, whose passes are too slow for it")
	}
}

// Holding a request for a short pass is in vain while requests without a deadline take the room.
func TestRefusalsKeepNoDeadlineOutOfBusyRanks(t *testing.T) {
	g := newRig(1, 1, engine{slots: 100, token: 10 * time.Microsecond, pass: 20 * time.Millisecond})
	for i := range 40 {
		g.add(chat, 200+500*(i%8), 60)
		g.run(2 * time.Second)
	}
	g.clients(40, chat, 50_000, 5000)
	g.run(time.Second)
	for range 200 {
		if g.add(Terms{Tenant: "chat", Deadline: 1}, 200, 60).refusal == nil {
			t.Fatal("a request that must not wait has joined a long backlog")
		}
	}
	g.run(time.Minute)
	if j := g.add(Terms{Tenant: "chat", Deadline: time.Second}, 200, 60); j.state != sent {
		t.Errorf("a request waits beside free slots; refusal %v", j.refusal)
	}
}

func TestCachedPromptFindsRoomBeforeAnUncachedOne(t *testing.T) {
	g := newRig(1, 1, engine{slots: 100, token: 10 * time.Microsecond, pass: 20 * time.Millisecond})
	for i := range 40 {
		g.add(chat, 200+500*(i%8), 60)
		g.run(2 * time.Second)
	}
	g.add(chat, 20_000, 5000)
	g.run(time.Second)
	paced := Terms{Tenant: "chat", Pace: 45 * time.Millisecond}
	if !g.add(paced, 100_000, 60).waits() {
		t.Error("a prefill was sent that leaves too little time for the passes")
	}
	warm := g.newJob(paced, 100_000, 60)
	warm.cached = map[int]int{0: 99_900}
	if warm.add().waits() {
		t.Error("a cached prompt waits")
	}
}
