package queue

import (
	"math"
	"slices"
	"strconv"
	"testing"
	"time"
)

func TestShedSendsTheFloodAndRefusesNothing(t *testing.T) {
	g := fullRig(t, 1)
	q := g.routers[0]
	other := g.add(chat, 200, 60)
	low := g.add(Terms{Priority: Low}, 200, 60)
	oldest := g.jobs[slices.IndexFunc(g.jobs, (*job).waits)]
	q.Shed(g.now)
	if oldest.state != sent || !other.waits() || !low.waits() {
		t.Errorf("the flood's oldest request waits %v, the other tenant's %v, and the low priority %v", oldest.waits(), other.waits(), low.waits())
	}
	g.add(Terms{Priority: Low}, 100_000, 60)
	q.Shed(g.now)
	if low.state != sent {
		t.Errorf("a flood of low priority: its oldest request waits %v with refusal %v", low.waits(), low.refusal)
	}
}

// floodedRig has memory for the bodies of 100 requests of 200 tokens.
func floodedRig(engines int) *rig {
	g := newRig(1, engines, fewSlots)
	g.eachStep = func() {
		for q := g.routers[0]; q.Bytes() > 100*4*200; {
			q.Shed(g.now)
		}
	}
	return g
}

// The flood has overfilled every rank before the first chat. In order of arrival, a chat would wait for about 75 s.
func TestFloodBeyondTheMemoryLocksOutNoChat(t *testing.T) {
	const chats = 100
	for engines, median := range map[int]time.Duration{1: 90 * time.Second, 4: time.Second} {
		for _, terms := range [][2]Terms{{batch, chat}, {batch, {Tenant: "chat", Priority: High}}, {{Tenant: "batch", Priority: Low}, chat}} {
			g := floodedRig(engines)
			g.clients(200*engines, terms[0], 200, 60)
			g.run(time.Minute)
			for range chats {
				g.add(terms[1], 200, 20)
				g.run(2 * time.Second)
			}
			g.run(2 * time.Minute)
			if ended := g.finished("chat", 0); len(ended) < chats {
				t.Errorf("%d engines, %+v: only %d chats have ended", engines, terms, len(ended))
			} else if delay := medianFirstToken(ended); delay > median {
				t.Errorf("%d engines, %+v: first token after %v", engines, terms, delay)
			}
		}
	}
}

// A chat waits for about 75 s, so its deadline is in no danger.
func TestFloodBeyondTheMemoryRefusesNoTimelyChat(t *testing.T) {
	const chats = 100
	g := floodedRig(1)
	g.clients(200, batch, 200, 60)
	g.run(time.Minute)
	for range chats {
		g.add(Terms{Tenant: "chat", Deadline: 5 * time.Minute}, 200, 20)
		g.run(2 * time.Second)
	}
	g.run(2 * time.Minute)
	if ended := len(g.finished("chat", 0)); ended < chats {
		t.Errorf("only %d of %d chats have ended", ended, chats)
	}
}

func TestFloodBeyondTheMemoryGetsOnlyItsShare(t *testing.T) {
	for _, weight := range []float64{1, 3} {
		g := floodedRig(4)
		g.clients(250, batch, 200, 60)
		g.clients(60, Terms{Tenant: "small", Weight: weight}, 20, 60)
		g.run(6 * time.Minute)
		if ratio := slotTime(g.finished("small", time.Minute)) / slotTime(g.finished("batch", time.Minute)); math.Abs(ratio/weight-1) > 0.15 {
			t.Errorf("the weight %v gets %.2f times as much as the flood", weight, ratio)
		}
	}
}

func TestFloodBeyondTheMemoryLeavesAHigherPriorityAllRanksButOne(t *testing.T) {
	g := floodedRig(4)
	g.clients(40, chat, 20, 60)
	g.run(10 * time.Second)
	g.clients(250, Terms{Tenant: "batch", Priority: Low}, 200, 60)
	g.run(6 * time.Minute)
	if ratio := slotTime(g.finished("chat", time.Minute)) / slotTime(g.finished("batch", time.Minute)); ratio < 2.5 {
		t.Errorf("the higher priority gets %.2f times as much as the flood", ratio)
	}
}

func TestFloodOfNewTenantsBeyondTheMemoryLocksOutNoChat(t *testing.T) {
	g := floodedRig(4)
	var send func()
	send = func() {
		j := g.newJob(Terms{Tenant: strconv.Itoa(len(g.jobs))}, 200, 30+g.random.IntN(60))
		j.Bytes *= 50
		j.then = send
		j.add()
	}
	for range 400 {
		send()
	}
	g.run(time.Minute)
	g.clients(4, chat, 100, 20)
	g.run(5 * time.Minute)
	if ended := len(g.finished("chat", 3*time.Minute)); ended < 8 {
		t.Errorf("only %d chats have ended in the last three minutes", ended)
	}
}

// The fleet ends about 10 requests a second, and gets 20.
func TestFloodBeyondTheMemoryKeepsItsDeadlines(t *testing.T) {
	const requests = 2400
	for _, row := range []struct {
		deadline        time.Duration
		tenants, timely int
	}{{10 * time.Second, 1, 1200}, {10 * time.Second, 1000, 1200}, {time.Minute, 1, 1200}, {10 * time.Minute, 1, requests}} {
		g := floodedRig(4)
		for i := range requests {
			j := g.newJob(Terms{Tenant: strconv.Itoa(i % row.tenants), Deadline: row.deadline}, 200, 60)
			j.Bytes *= 10
			j.add()
			g.run(50 * time.Millisecond)
		}
		g.run(5 * time.Minute)
		timely, late := 0, 0
		for _, j := range g.jobs {
			if j.started && j.firstToken <= j.deadline() {
				timely++
			} else if j.refusal == nil {
				late++
			}
		}
		if timely < row.timely || late > requests/100 {
			t.Errorf("%+v: %d requests are timely, and %d late", row, timely, late)
		}
	}
}

// Chats take a quarter of the fleet, and some wait when the batch arrives. The other ranks need 107 s for the batch.
func TestBatchBeyondTheMemoryUsesTheRanksThatChatsLeave(t *testing.T) {
	const requests = 1600
	for _, priority := range []Priority{Low, Normal} {
		g := floodedRig(8)
		shed := g.eachStep
		g.eachStep = func() {
			if g.random.IntN(12) == 0 {
				g.add(Terms{Tenant: strconv.Itoa(g.random.IntN(50))}, 100, 20)
			}
			shed()
		}
		g.run(90 * time.Second)
		before := len(g.jobs)
		for range requests {
			g.add(Terms{Tenant: "batch", Priority: priority}, 200, 30+g.random.IntN(61))
			g.run(step)
		}
		g.run(135 * time.Second)
		chats := slices.DeleteFunc(slices.Clone(g.jobs[before:]), func(j *job) bool { return j.Tenant == "batch" || !j.ended })
		if ended, delay := len(g.finished("batch", 0)), medianFirstToken(chats); ended < requests || delay > 100*time.Millisecond {
			t.Errorf("priority %v: %d requests of the batch have ended, and a chat's first token takes %v", priority, ended, delay)
		}
	}
}
