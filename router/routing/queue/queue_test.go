package queue

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/routing/policy"
)

var (
	fewSlots = engine{slots: 8, token: 50 * time.Microsecond, pass: 50 * time.Millisecond}
	batch    = Terms{Tenant: "batch"}
	chat     = Terms{Tenant: "chat"}
)

// fullRig returns one router whose engines have been full for a minute.
func fullRig(t *testing.T, engines int) *rig {
	t.Helper()
	g := newRig(1, engines, fewSlots)
	g.clients(30*engines, batch, 200, 60)
	g.run(time.Minute)
	if waiting := g.routers[0].Len(); waiting < 15*engines {
		t.Fatalf("only %d requests wait at the router", waiting)
	}
	return g
}

func TestOrderIsPriorityThenTenantThenWarmthWithinAge(t *testing.T) {
	g := fullRig(t, 1)
	warmJob := func(terms Terms) *job {
		j := g.newJob(terms, 200, 60)
		j.cached = map[int]int{0: 192}
		return j.add()
	}
	low := warmJob(Terms{Tenant: "low", Priority: Low})
	cold := g.add(batch, 200, 60)
	warm := warmJob(batch)
	otherTenant := g.add(chat, 200, 60)
	high := g.add(Terms{Tenant: "batch", Priority: High}, 200, 60)
	g.run(coldDelay + step)
	laterWarm := warmJob(batch)
	for _, j := range g.jobs {
		j.then = func() {}
	}
	g.run(time.Minute)
	want := []*job{high, otherTenant, warm, cold, laterWarm, low}
	for i, j := range want[1:] {
		if before := want[i]; !j.ended || j.firstToken < before.firstToken {
			t.Errorf("request %d began at %v, before request %d at %v", i+1, j.firstToken, i, before.firstToken)
		}
	}
}

func TestSteadyChatsStayUrgentWhenABatchBegins(t *testing.T) {
	g := newRig(1, 1, fewSlots)
	g.clients(2, chat, 200, 60)
	g.run(2 * time.Minute)
	g.clients(80, batch, 200, 60)
	g.run(2 * time.Second)
	sentBefore := g.now
	j := g.add(chat, 200, 60)
	g.run(time.Minute)
	for _, other := range g.finished("batch", 0) {
		if other.sentAt > sentBefore && other.sentAt < j.sentAt {
			t.Fatalf("a request of the batch left at %v, and the chat at %v", other.sentAt, j.sentAt)
		}
	}
}

func TestMadeUpPrioritiesLeaveBoundedState(t *testing.T) {
	g := newRig(1, 1, fewSlots)
	for i := range 2 * maxIdle {
		g.add(Terms{Priority: Priority(-i)}, 200, 60).abort()
	}
	if q := g.routers[0]; len(q.classes) > maxIdle+1 || len(q.levels) > maxIdle+1 {
		t.Errorf("%d classes and %d levels", len(q.classes), len(q.levels))
	}
}

func TestConversationWaitsForItsEngineUntilThatStalls(t *testing.T) {
	g := fullRig(t, 2)
	turn := func() *job {
		j := g.newJob(batch, 40_000, 10)
		j.cached = map[int]int{1: 39_900}
		return j.add()
	}
	for range 10 {
		j := turn()
		g.run(10 * time.Second)
		if !j.ended || j.engine != 1 {
			t.Fatalf("ended %v on engine %d, want its own", j.ended, j.engine)
		}
	}
	for _, j := range g.engines[1].running {
		j.finishes += time.Hour
	}
	g.run(10 * time.Second)
	j := turn()
	g.run(time.Minute)
	if !j.ended || j.engine != 0 {
		t.Errorf("ended %v on engine %d, want the one that works", j.ended, j.engine)
	}
}

func TestNothingIsHeldWithoutEvidence(t *testing.T) {
	g := newRig(1, 2, fewSlots)
	g.clients(500, batch, 10_000, 60)
	if waiting := g.routers[0].Len(); waiting > 0 {
		t.Errorf("%d requests wait before any response", waiting)
	}
	g = newRig(1, 2, engine{slots: 10_000, latency: time.Hour})
	g.clients(500, batch, 10_000, 60)
	g.clients(500, chat, 10_000, 60)
	g.run(10 * time.Second)
	if waiting := g.routers[0].Len(); waiting > 0 {
		t.Errorf("%d requests of two tenants still wait, although no engine has shown a wait", waiting)
	}
}

func TestEstimatesRecoverFromABadPeriod(t *testing.T) {
	for name, bad := range map[string]engine{
		"slow prefills": {slots: 8, token: 2 * time.Millisecond, pass: time.Millisecond},
		"few slots":     {slots: 2, token: fewSlots.token, pass: fewSlots.pass},
		"many slots":    {slots: 64, token: fewSlots.token, pass: fewSlots.pass},
	} {
		g := newRig(1, 2, bad)
		g.clients(40, batch, 1500, 60)
		g.clients(40, chat, 1500, 60)
		g.run(10 * time.Minute)
		for _, e := range g.engines {
			e.slots = fewSlots.slots
			e.token = fewSlots.token
			e.pass = fewSlots.pass
		}
		g.run(3 * time.Minute)
		since := g.now - time.Minute
		used := (slotTime(g.finished("batch", since)) + slotTime(g.finished("chat", since))) / (60 * 16)
		inEngines := len(g.engines[0].waiting) + len(g.engines[1].waiting)
		if used < 0.92 || inEngines > 4 { // prefills take 0.04 of the slots' time
			t.Errorf("%s: slots are used for %.3f, and %d requests wait in the engines", name, used, inEngines)
		}
	}
}

func TestDeadlineIsRefusedAtOnceOrMet(t *testing.T) {
	g := fullRig(t, 2)
	hopeless := g.add(Terms{Tenant: "batch", Deadline: 2 * time.Second}, 200, 60)
	if r := hopeless.refusal; r == nil || r.RetryAfter < 4*time.Second || r.RetryAfter > 20*time.Second {
		t.Errorf("behind about 8 s of requests: %+v", r)
	}
	patient := g.add(Terms{Tenant: "batch", Deadline: 20 * time.Second}, 200, 60)
	urgent := g.add(Terms{Tenant: "chat", Deadline: 2 * time.Second}, 200, 60)
	starved := g.add(Terms{Tenant: "low", Priority: Low, Deadline: 2 * time.Second}, 200, 60)
	g.run(2*time.Second + 2*pollInterval)
	if starved.refusal == nil {
		t.Error("a request waits beyond its deadline")
	}
	g.run(time.Minute)
	for _, j := range []*job{patient, urgent} {
		if j.refusal != nil || j.firstToken-j.Arrival > j.Deadline {
			t.Errorf("%+v: refusal %v, first token after %v", j.Terms, j.refusal, j.firstToken-j.Arrival)
		}
	}
	idle := newRig(1, 1, fewSlots)
	if j := idle.add(Terms{Deadline: 1}, 200, 60); j.refusal != nil || j.waits() {
		t.Error("an idle engine did not get a request that must not wait")
	}
}

func TestEveryWaitHasABound(t *testing.T) {
	g := fullRig(t, 1)
	low := g.add(Terms{Priority: Low}, 200, 60)
	g.routers[0].Dispatch(g.now + MaxWait)
	if low.waits() || low.refusal != nil {
		t.Errorf("waits %v, refusal %v", low.waits(), low.refusal)
	}
}

// countingHost counts the decisions for a request.
type countingHost struct {
	*job
	decisions *int
}

func (h countingHost) Candidates(now time.Duration) []policy.Candidate {
	*h.decisions++
	return h.job.Candidates(now)
}

func TestDecisionsDoNotGrowWithTheWaitingRequests(t *testing.T) {
	g := fullRig(t, 4)
	decisions := 0
	const waiting = 10_000
	for i := range waiting {
		j := g.newJob(Terms{Tenant: fmt.Sprint(i % 1000)}, 2000, 20)
		j.cached = map[int]int{i % 5: 1900}
		j.Host = countingHost{j, &decisions}
		j.add()
	}
	if decisions > 2*waiting {
		t.Errorf("%d decisions for %d arrivals", decisions, waiting)
	}
	decisions = 0
	g.run(time.Minute)
	if sent := waiting - g.routers[0].Len(); sent < 1000 || decisions > 8*sent {
		t.Errorf("%d decisions for %d requests", decisions, sent)
	}
}

// Each decision is a pass over the ranks, and a large fleet may have a lane for each rank.
func TestReviewsDoNotGrowWithTheFleet(t *testing.T) {
	const engines = 300
	for _, unusable := range []int{0, 1} { // an idle engine that may take none of the requests
		g := newRig(1, engines+unusable, engine{slots: 1, token: fewSlots.token, pass: fewSlots.pass})
		q := g.routers[0]
		var allowed []int
		for i := range engines {
			allowed = append(allowed, i)
		}
		decisions := 0
		for i := range engines {
			q.balancer.SetPeers(g.now, &q.loads[i], policy.Work{Requests: 9})
			for range 2 {
				q.balancer.Gauge(g.now, &q.loads[i], 1, 8)
			}
		}
		for i := range engines {
			j := g.newJob(batch, 100_000, 10)
			j.cached = map[int]int{i: 99_900}
			j.allowed = allowed
			j.Host = countingHost{j, &decisions}
			j.add()
			if j.state == inLine {
				q.place(g.now, &j.Request, &fleet{ranks: q.ranks()})
			}
		}
		decisions = 0
		for ; g.now < 2*time.Second; g.now += pollInterval {
			q.Dispatch(g.now)
		}
		if len(q.lanes) != engines || decisions > 5*engines {
			t.Errorf("%d idle engines: %d decisions for %d lanes", unusable, decisions, len(q.lanes))
		}
	}
}

// history changes a rig at random.
type history struct {
	*rig
	rate float64 // arrivals in a step
}

func (h *history) arrive() {
	r := h.random
	terms := Terms{Priority: Priority(r.IntN(3) - 1), Tenant: fmt.Sprint(r.IntN(4)), Weight: float64(r.IntN(3))}
	if r.IntN(5) == 0 {
		terms.Deadline = time.Duration(r.Int64N(int64(5 * time.Second)))
	}
	if r.IntN(10) == 0 {
		terms.Pace = time.Duration(r.Int64N(int64(time.Second / 5)))
	}
	j := h.newJob(terms, 100+r.IntN(8000), 1+r.IntN(40))
	j.Prompt.Streamed = r.IntN(3) > 0
	j.Prompt.Samples = r.IntN(3)
	home := r.IntN(len(h.engines))
	switch r.IntN(4) {
	case 0:
		j.cached = map[int]int{home: j.Prompt.Tokens - 50}
	case 1:
		j.allowed = []int{home, r.IntN(len(h.engines))}
	}
	j.Prompt.Previous = policy.Turn{Rank: policy.RankID("e", uint32(home)), Tokens: j.Prompt.Tokens - 50}
	j.add()
}

func (h *history) change() {
	r := h.random
	if r.IntN(1000) == 0 {
		h.rate = 0.3 * r.Float64() * r.Float64()
	}
	if r.Float64() < h.rate {
		h.arrive()
	}
	if len(h.jobs) == 0 {
		return
	}
	j := h.jobs[len(h.jobs)-1-r.IntN(min(len(h.jobs), 100))]
	switch event := r.IntN(1000); {
	case event < 10 && j.waits():
		j.router.Remove(&j.Request)
		j.ended = true
	case event < 10 && !j.ended:
		j.abort()
		j.ended = true
	case event < 15 && j.router.Len() > 0:
		j.router.Shed(h.now)
	case event == 999:
		h.toggle(h.engines[r.IntN(len(h.engines))])
	}
}

// toggle restarts an engine that is down. It kills any other, and sends its requests again.
func (h *history) toggle(e *engine) {
	e.down = !e.down
	for _, j := range slices.Concat(e.running, e.waiting) {
		j.abort()
		j.add()
	}
}

func (h *history) checkIdleRanks(t *testing.T) {
	for _, r := range h.routers {
		r.Dispatch(h.now)
		for _, waiting := range r.expiries.items {
			if slices.ContainsFunc(waiting.Host.Candidates(h.now), isIdle) && len(r.ranks()) > 0 && !h.engines[waiting.Host.(*job).engines[0]].down {
				t.Fatalf("at %v a request waits beside an idle rank: %+v", h.now, waiting)
			}
		}
	}
}

func TestHistoriesLeaveNoRankIdleAndNothingBehind(t *testing.T) {
	held := 0
	for seed := range uint64(testtier.Long.Size(8, 400)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			model := fewSlots
			model.slots = 1 + random.IntN(12)
			h := history{rig: newRig(1+random.IntN(3), 1+random.IntN(5), model), rate: 0.1}
			h.random = random
			h.eachStep = func() {
				h.change()
				if h.now%(20*step) == 0 {
					h.checkIdleRanks(t)
				}
			}
			h.run(time.Minute)
			h.eachStep = func() {}
			for _, e := range h.engines {
				e.down = false
			}
			for end := h.now + MaxWait; h.now < end && slices.ContainsFunc(h.jobs, func(j *job) bool { return !j.ended }); {
				h.run(time.Second)
				h.checkIdleRanks(t)
			}
			for _, j := range h.jobs {
				if !j.ended || j.refusal != nil && j.Deadline == 0 {
					t.Fatalf("ended %v, refusal %v: %+v", j.ended, j.refusal, j.Request)
				}
				if j.sentAt > j.Arrival {
					held++
				}
			}
			for _, r := range h.routers {
				r.forgetIdle(h.now + contestFor)
				left := r.idle.Len() + r.Len() + r.Bytes() + len(r.classes) + len(r.levels) + len(r.lanes) + r.turns.Len() + r.sizes.Len()
				if usage := policy.UsageOf(r.ranks(), h.now); left != 0 || usage.Own != (policy.Work{}) || r.Next() != Never {
					t.Errorf("%+v is left booked, and the queue is %+v", usage.Own, r.Queue)
				}
			}
		})
	}
	if held < 1000 {
		t.Errorf("only %d requests were held", held)
	}
}

// largeFullRig has a fleet that another router keeps full.
func largeFullRig() *rig {
	const engines = 40 * batchRanks
	g := newRig(1, engines, engine{slots: 1})
	q := g.routers[0]
	for i := range engines {
		q.balancer.SetPeers(g.now, &q.loads[i], policy.Work{Requests: 9})
		for range 2 {
			q.balancer.Gauge(g.now, &q.loads[i], 1, 8)
		}
	}
	return g
}

// Each search for room is a pass over the ranks, and a large fleet ends thousands of requests a second.
func TestLargeFleetSearchesForRoomOnlyAtItsPolls(t *testing.T) {
	g := largeFullRig()
	q := g.routers[0]
	var jobs []*job
	for range 3 {
		jobs = append(jobs, g.add(chat, 200, 10))
	}
	searches := 0
	ranks := q.ranks()
	q.cfg.Ranks = func() []*policy.Load {
		searches++
		return ranks
	}
	for ; g.now < 10*pollInterval; g.now += pollInterval / 100 {
		q.Dispatch(g.now)
	}
	if searches > 20 || q.Len() != len(jobs) {
		t.Errorf("%d searches in ten polls, and %d requests wait", searches, q.Len())
	}
	for i := range jobs {
		q.balancer.SetPeers(g.now, &q.loads[i], policy.Work{})
	}
	if q.Dispatch(max(q.Next(), g.now)); q.Len() > 0 {
		t.Errorf("%d requests wait beside idle ranks after a poll", q.Len())
	}
}

func TestLargeFleetRefusesNoRequestBesideAnIdleRank(t *testing.T) {
	g := largeFullRig()
	q := g.routers[0]
	g.add(Terms{Priority: Low}, 200, 10)
	g.now += time.Millisecond
	q.balancer.SetPeers(g.now, &q.loads[0], policy.Work{})
	if j := g.add(Terms{Deadline: time.Nanosecond}, 200, 10); j.state != sent {
		t.Errorf("a request that cannot wait is not sent; its refusal is %v", j.refusal)
	}
}
