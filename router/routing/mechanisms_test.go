package routing

import (
	"net/http"
	"testing"
	"time"
)

// Each of these scenarios fails without one mechanism of health.

// withHome runs a test on three ranks, of which the first caches the conversations 0 to 9.
func withHome(t *testing.T, test func(s *simulation, home *simRank)) {
	simulate(t, 3, nil, func(s *simulation) {
		home := s.engines[0].ranks[0]
		for i := range uint32(10) {
			s.locked(func() { home.cached[i] = 4000 })
		}
		test(s, home)
	})
}

func turnOf(session uint32) simRequest {
	return simRequest{session: session, tokens: 4000, timeout: time.Minute}
}

func TestMechanismsOfARankThatRejects(t *testing.T) {
	withHome(t, func(s *simulation, home *simRank) {
		s.locked(func() { home.fault = rejectsAll })
		if s.send(turnOf(0)) != nil || s.send(turnOf(0)) == nil {
			t.Error("a client's retry went to the rank that had rejected it")
		}
		for i := range uint32(2) {
			if s.send(turnOf(1+i)) != nil {
				t.Error("two rejections drove another conversation from its cache")
			}
		}
		if s.send(turnOf(3)) == nil {
			t.Error("the rank keeps its conversations after three rejections")
		}
	})
}

func TestMechanismsOfARankWithAnotherKey(t *testing.T) {
	simulate(t, 3, nil, func(s *simulation) {
		denied := 0
		for i := range 60 {
			route, _ := s.route(shortRequest(i))
			if a := route.Next(); a.URL().Host == "e0" {
				denied++
				a.Responded(http.StatusUnauthorized)
			}
		}
		if denied > 20 {
			t.Errorf("it got %d of 60 requests", denied)
		}
	})
}

func TestMechanismsOfAFailingRankThatCannotBeTested(t *testing.T) {
	withHome(t, func(s *simulation, home *simRank) {
		s.locked(func() { home.fault, home.engine.keyed = failsAll, true })
		for i := range 400 {
			s.send(shortRequest(10 + i))
			time.Sleep(250 * time.Millisecond)
		}
		if home.requests > 8 {
			t.Errorf("it failed %d of 400 requests", home.requests)
		}
	})
}

func TestMechanismsOfARankThatStallsInAStream(t *testing.T) {
	withHome(t, func(s *simulation, home *simRank) {
		route, _ := s.route(simRequest{tokens: 4000, stream: true})
		a := route.Next()
		a.Responded(http.StatusOK)
		a.Observe(textEvent(1))
		s.locked(func() { home.fault = stalls })
		time.Sleep(13 * time.Second)
		a.End(Canceled, nil)
		if s.send(turnOf(1)) == nil {
			t.Error("it got a request while its test was late")
		}
	})
}

func TestMechanismsOfAFleetThatIsAllDown(t *testing.T) {
	withHome(t, func(s *simulation, _ *simRank) {
		for _, e := range s.engines {
			s.locked(func() { e.health = http.StatusServiceUnavailable })
		}
		time.Sleep(1200 * time.Millisecond) // past the first probes
		s.locked(func() { s.engines[2].health = 0 })
		time.Sleep(3 * time.Second)
		if len(s.out()) != 3 || s.send(turnOf(1)) == nil {
			t.Errorf("the engine that has recovered got no request; %d ranks are out", len(s.out()))
		}
	})
}

// A sleeping engine queues requests and passes its probes. The client gives up before a test is late.
func TestMechanismsOfARankThatSleeps(t *testing.T) {
	withHome(t, func(s *simulation, home *simRank) {
		s.locked(func() { home.fault = stalls })
		for range 8 {
			s.send(simRequest{tokens: 4000, stream: true, timeout: 1200 * time.Millisecond})
		}
		if home.requests > 3 {
			t.Errorf("%d tries hung", home.requests)
		}
	})
}
