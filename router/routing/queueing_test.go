package routing

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/router/routing/queue"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

const simSlots = 4

// fullFleet is a simulation whose engines run simSlots requests at once, in order of arrival.
type fullFleet struct {
	*simulation
	front *Front
	slots map[string]chan struct{} // by engine; guarded by mu
	sent  map[string]int           // likewise
	// limited counts the responses for which an engine that has left a request unanswered may still get less than its
	// share; see health.Share. It is guarded by mu.
	limited map[string]int
	clients sync.WaitGroup
	session atomic.Uint32
}

func newFullFleet(t *testing.T, engines int) *fullFleet {
	f := &fullFleet{simulation: &simulation{T: t}, slots: map[string]chan struct{}{}, sent: map[string]int{}, limited: map[string]int{}}
	for range engines {
		f.join()
	}
	f.start()
	var err error
	f.front, err = NewFront(f.core, FrontConfig{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.clients.Wait)
	return f
}

func (f *fullFleet) join() (e *simEngine) {
	f.locked(func() {
		e = f.addEngine(1)
		f.slots[e.name] = make(chan struct{}, simSlots)
	})
	return e
}

// ask streams a response of about 3 s, for a body with the given bytes of padding. It returns the delay of the first token.
func (f *fullFleet) ask(ctx context.Context, terms queue.Terms, padding int) (time.Duration, *request.Error) {
	began := time.Now()
	session := f.session.Add(1)
	text := fmt.Sprintf(`{"model":"m","stream":true,"prompt":[%d,1,2]%s}`, session, strings.Repeat(" ", padding))
	call := f.front.NewCall(http.MethodPost, request.CompletionsPath, func(string) []string { return nil })
	body, _ := f.core.NewBody(int64(len(text))) // no body is too large
	defer body.Release()
	if refusal := body.Append(ctx, []byte(text)); refusal != nil {
		return 0, refusal
	}
	route, refusal := call.Route(ctx, Request{Body: body, SkipsQueue: terms.Tenant == "buffered"})
	if refusal != nil {
		return 0, refusal
	}
	route.request.Terms = terms
	a, refusal := call.Next(ctx, route)
	if refusal != nil {
		return 0, refusal
	}
	body.Release()
	var slots chan struct{}
	f.locked(func() {
		slots = f.slots[a.URL().Host]
		f.sent[a.URL().Host]++
	})
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		f.locked(func() { f.limited[a.URL().Host] = 32 })
		a.End(Canceled, nil)
		return 0, request.ErrCanceled
	}
	time.Sleep(20 * time.Millisecond)
	a.Responded(http.StatusOK)
	a.Observe([]byte("data: {}\n\n"))
	delay := time.Since(began)
	tokens := 100 + session*7919%100
	time.Sleep(time.Duration(tokens) * 20 * time.Millisecond)
	<-slots
	a.Observe(fmt.Appendf(nil, "data: {\"usage\":{\"completion_tokens\":%d}}\n\n", tokens))
	a.End(Completed, nil)
	f.locked(func() { f.limited[a.URL().Host]-- })
	return delay, nil
}

// flood keeps a number of requests open until the test ends, and returns after a minute.
func (f *fullFleet) flood(clients int, terms queue.Terms) {
	for range clients {
		f.clients.Go(func() {
			for f.Context().Err() == nil {
				_, _ = f.ask(f.Context(), terms, 0) // only the end of the test cancels a request
			}
		})
	}
	time.Sleep(time.Minute)
}

func (f *fullFleet) waiting() (requests int) {
	for _, row := range f.core.scheduler.Waiting() {
		requests += row.Requests
	}
	return requests
}

// Full engines have no output for a while if their requests are long, and keep the router's test request waiting too.
func TestDoubtedEnginesLetNoFloodIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(48, queue.Terms{Tenant: "batch"})
		f.locked(func() {
			for _, e := range f.engines {
				e.ranks[0].fault = stalls
				e.ranks[0].until = time.Hour
				slots := f.slots[e.name]
				for range simSlots {
					f.clients.Go(func() { slots <- struct{}{} })
				}
			}
		})
		time.Sleep(25 * time.Second)
		if waiting := f.waiting(); waiting < 24 {
			t.Errorf("%d requests still wait at the router", waiting)
		}
	})
}

func TestFullFleetServesChatFirstAndRefusesAHopelessDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(48, queue.Terms{Tenant: "batch"})
		rows := f.core.scheduler.Waiting()
		if len(rows) != 1 || rows[0].Model != "m" || rows[0].Tenant != "batch" || rows[0].Requests < 30 || rows[0].Oldest < 5*time.Second {
			t.Errorf("waiting: %+v", rows)
		}
		var sum time.Duration
		for range 20 {
			delay, _ := f.ask(t.Context(), queue.Terms{Tenant: "chat"}, 0) // a refusal needs a deadline
			sum += delay
		}
		if mean := sum / 20; mean > time.Second { // 15 s in order of arrival
			t.Errorf("chats wait for %v", mean)
		}
		began := time.Now()
		_, refusal := f.ask(t.Context(), queue.Terms{Tenant: "batch", Deadline: 5 * time.Second}, 0)
		if refusal == nil || time.Since(began) > 0 {
			t.Fatalf("refusal %v after %v", refusal, time.Since(began))
		}
		w := httptest.NewRecorder()
		refusal.Write(w)
		if after, _ := time.ParseDuration(w.Header().Get("Retry-After") + "s"); w.Code != http.StatusTooManyRequests || after < 5*time.Second {
			t.Errorf("%d %v", w.Code, w.Header())
		}
	})
}

func TestRequestOfAGatewayThatCannotWaitIsNotHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(48, queue.Terms{Tenant: "buffered"})
		if f.waiting() > 0 {
			t.Errorf("%d requests wait", f.waiting())
		}
	})
}

func TestWaitingRequestsFollowTheFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		f.flood(16, queue.Terms{})
		for range 100 {
			f.clients.Go(func() { _, _ = f.ask(t.Context(), queue.Terms{Priority: queue.High}, 0) })
		}
		time.Sleep(time.Second)
		f.locked(func() { f.engines[0].unlisted = true })
		joined := f.join()
		time.Sleep(5 * time.Second)
		f.locked(func() { clear(f.sent) })
		time.Sleep(10 * time.Second)
		if f.waiting() <= 16 {
			t.Fatal("the early requests no longer wait")
		}
		f.locked(func() {
			if f.sent["e0"] > 0 || f.sent[joined.name] < f.sent["e1"]/2 {
				t.Errorf("requests after e0 has left and %s has joined: %v", joined.name, f.sent)
			}
		})
	})
}

func TestFurtherAttemptFollowsTheFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 2)
		time.Sleep(5 * time.Second)
		text := `{"model":"m","prompt":[1,2,3]}`
		call := f.front.NewCall(http.MethodPost, request.CompletionsPath, func(string) []string { return nil })
		body, _ := f.core.NewBody(int64(len(text))) // the body is small
		defer body.Release()
		_ = body.Append(t.Context(), []byte(text)) // likewise
		route, refusal := call.Route(t.Context(), Request{Body: body})
		if refusal != nil {
			t.Fatal(refusal)
		}
		first, refusal := call.Next(t.Context(), route)
		if refusal != nil {
			t.Fatal(refusal)
		}
		f.locked(func() {
			for _, e := range f.engines {
				e.unlisted = e.name != first.URL().Host
			}
		})
		joined := f.join()
		time.Sleep(5 * time.Second)
		first.End(Broken, nil)
		second, refusal := call.Next(t.Context(), route)
		if refusal != nil {
			t.Fatal(refusal)
		}
		second.End(Withheld, nil)
		if got := second.URL().Host; got != joined.name {
			t.Errorf("the second attempt went to %s, which %s has replaced", got, joined.name)
		}
	})
}

func TestHeldBodiesLeaveMemoryForAnUrgentRequest(t *testing.T) {
	for _, priority := range []queue.Priority{queue.Normal, queue.Low} {
		synctest.Test(t, func(t *testing.T) {
			f := newFullFleet(t, 2)
			f.flood(16, queue.Terms{})
			var refused atomic.Int32
			for range 26 { // more than the whole budget
				f.clients.Go(func() {
					_, refusal := f.ask(t.Context(), queue.Terms{Tenant: "flood", Priority: priority}, 4<<20)
					if refusal != nil && refusal != request.ErrCanceled {
						refused.Add(1)
					}
				})
				synctest.Wait()
			}
			if used := f.core.bodies.Used(); used < 30<<20 || used > f.core.bodies.Holdable() {
				t.Errorf("%v: %d bytes are held", priority, used)
			}
			if refused.Load() > 0 {
				t.Errorf("%v: %d requests were refused", priority, refused.Load())
			}
			delay, refusal := f.ask(t.Context(), queue.Terms{Priority: queue.High}, 1<<20)
			if refusal != nil || priority == queue.Low && delay > 3*time.Second {
				t.Errorf("%v: the urgent request has refusal %v after %v", priority, refusal, delay)
			}
		})
	}
}

func TestDrainSendsTheWaitingRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFullFleet(t, 1)
		var served atomic.Int32
		for range 100 {
			f.clients.Go(func() {
				if _, refusal := f.ask(t.Context(), queue.Terms{}, 0); refusal == nil {
					served.Add(1)
				}
			})
			time.Sleep(200 * time.Millisecond)
		}
		if f.waiting() < 40 {
			t.Fatalf("only %d requests wait", f.waiting())
		}
		finished := make(chan struct{})
		go func() {
			f.clients.Wait()
			close(finished)
		}()
		f.core.Drain(0, finished, func() { t.Error("the drain has cut requests") })
		if served.Load() != 100 {
			t.Errorf("%d requests were served", served.Load())
		}
	})
}

// idleEngines returns the listed engines in full service that have no request, with the number that each has been sent.
func (f *fullFleet) idleEngines() map[string]int {
	idle := map[string]int{}
	f.locked(func() {
		for _, t := range f.core.fleet.Load().All {
			if f.limited[t.Worker] <= 0 {
				idle[t.Worker] = f.sent[t.Worker]
			}
		}
	})
	_, _, rows := f.core.scheduler.Snapshot(false)
	for _, row := range rows {
		if row.InFlight > 0 || row.Out != "" {
			delete(idle, row.Instance)
		}
	}
	return idle
}

// disturb lets an engine fail, recover, leave, return or join.
func (f *fullFleet) disturb(random *rand.Rand) {
	event := random.IntN(40)
	if event == 0 {
		f.join()
	}
	f.locked(func() {
		switch e := f.engines[random.IntN(len(f.engines))]; event {
		case 1, 2, 3:
			e.health = http.StatusServiceUnavailable - e.health
		case 4, 5, 6:
			e.unlisted = !e.unlisted
		}
	})
}

func TestHistoriesLeaveNoRequestBesideAnIdleRankAndNoBooking(t *testing.T) {
	mostWaiting := 0
	for seed := range uint64(testtier.Long.Size(3, 200)) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			f := newFullFleet(t, 1+random.IntN(3))
			for range 90 {
				for range random.IntN(12) {
					terms := queue.Terms{Priority: queue.Priority(random.IntN(3) - 1), Tenant: fmt.Sprint(random.IntN(3))}
					if random.IntN(5) == 0 {
						terms.Deadline = time.Duration(random.IntN(5000)) * time.Millisecond
					}
					ctx, cancel := context.WithTimeout(t.Context(), time.Second<<random.IntN(10))
					f.clients.Go(func() {
						defer cancel()
						_, _ = f.ask(ctx, terms, 0) // any outcome is allowed
					})
				}
				f.disturb(random)
				time.Sleep(900 * time.Millisecond)
				synctest.Wait()
				before := f.idleEngines()
				time.Sleep(100 * time.Millisecond)
				synctest.Wait()
				mostWaiting = max(mostWaiting, f.waiting())
				for name, sent := range f.idleEngines() {
					if earlier, was := before[name]; was && earlier == sent && f.waiting() > 0 {
						t.Fatalf("seed %d: %d requests wait beside %s", seed, f.waiting(), name)
					}
				}
			}
			f.clients.Wait()
			if booked := f.booked(); booked != "" || f.waiting() > 0 || f.core.bodies.Used() > 0 {
				t.Errorf("seed %d: %d requests and %d bytes are left, and the bookings %s", seed, f.waiting(), f.core.bodies.Used(), booked)
			}
		})
	}
	if mostWaiting < 20 {
		t.Errorf("at most %d requests waited", mostWaiting)
	}
}
