package routing

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/routing/health"
)

func TestFrozenEngineIsNeitherARetryNorAFallback(t *testing.T) {
	for _, otherHealth := range []int{0, http.StatusServiceUnavailable} {
		simulate(t, 2, nil, func(s *simulation) {
			s.locked(func() { s.engines[0].frozen, s.engines[1].health = true, otherHealth })
			time.Sleep(15 * time.Second)
			route, _ := s.route(shortRequest(1))
			a := route.Next()
			fallbacks := s.core.scheduler.Fallbacks(&route.request, 2, a.interchangeable)
			a.Responded(http.StatusTooManyRequests)
			if a.URL().Host != "e1" || len(fallbacks) > 0 || route.HasNext() {
				t.Errorf("first try on %s, %d fallbacks, retry %v", a.URL().Host, len(fallbacks), route.HasNext())
			}
		})
	}
}

func TestListingFallbacksChangesNoDecision(t *testing.T) {
	var chosen [3]string
	for _, fallbacks := range []int{0, 2} {
		simulate(t, 4, nil, func(s *simulation) {
			for i := range 300 {
				route, _ := s.route(shortRequest(i))
				a := route.Next()
				if got := s.core.scheduler.Fallbacks(&route.request, fallbacks, a.interchangeable); len(got) != fallbacks {
					t.Fatalf("%d fallbacks", len(got))
				}
				chosen[fallbacks] += a.URL().Host
				a.Responded(map[bool]int{true: http.StatusBadRequest, false: http.StatusOK}[a.URL().Host == "e0"])
				a.End(Completed, nil)
			}
		})
	}
	if chosen[0] != chosen[2] {
		t.Errorf("the rejecting rank got %d requests, and %d with fallbacks", strings.Count(chosen[0], "e0"), strings.Count(chosen[2], "e0"))
	}
}

// Enough errors eject a server that cannot pass a test, but only for one hold.
func TestServerThatDoesNotGenerateReturns(t *testing.T) {
	simulate(t, 1, func(s *simulation) { s.engines[0].ranks[0].fault = failsAll }, func(s *simulation) {
		for i := range 5 {
			s.send(shortRequest(i))
		}
		synctest.Wait()
		s.serveWithoutGeneration()
		for _, want := range []int{1, 0, 0} {
			time.Sleep(3 * time.Second)
			if got := len(s.out()); got != want {
				t.Fatalf("%d ranks out after %v", got, time.Since(s.began))
			}
		}
	})
}

func TestOnlyAGenerationClearsAFailedOne(t *testing.T) {
	simulate(t, 1, nil, func(s *simulation) {
		k := s.send(shortRequest(0))
		s.locked(func() { k.fault = failsAll })
		for i := range 2 {
			s.send(shortRequest(i))
			s.serveWithoutGeneration()
		}
		time.Sleep(time.Second)
		if s.out()[k] != health.OutErrors {
			t.Error("model lists hide a rank that fails every generation")
		}
	})
}

func (s *simulation) serveWithoutGeneration() {
	body, _ := s.core.NewBody(0)
	route, _ := s.core.Route(s.Context(), Request{Path: "/", Body: body})
	a := route.Next()
	a.Responded(http.StatusOK)
	a.End(Completed, nil)
}
