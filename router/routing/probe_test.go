package routing

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/health"
	"github.com/kvcluster/kvcluster/router/routing/request"
)

// simulate runs a test with engines of one rank each, after configure has changed them.
func simulate(t *testing.T, engines int, configure func(*simulation), test func(*simulation)) {
	synctest.Test(t, func(t *testing.T) {
		s := &simulation{T: t}
		for range engines {
			s.addEngine(1)
		}
		if configure != nil {
			configure(s)
		}
		s.start()
		test(s)
	})
}

// callsDuring returns the core's calls to all engines while f runs, by path.
func (s *simulation) callsDuring(f func()) map[string]int {
	s.locked(func() {
		for _, e := range s.engines {
			clear(e.calls)
		}
	})
	f()
	synctest.Wait() // calls of this very moment would be lost between two counts
	calls := map[string]int{}
	s.locked(func() {
		for _, e := range s.engines {
			for path, n := range e.calls {
				calls[path] += n
				calls["all"] += n
			}
		}
	})
	return calls
}

func shortRequest(session int) simRequest {
	return simRequest{session: uint32(session), tokens: 50, timeout: time.Second}
}

func TestIdleEnginesGetFewProbes(t *testing.T) {
	for _, sglang := range []bool{false, true} {
		simulate(t, 1, func(s *simulation) { s.engines[0].sglang = sglang }, func(s *simulation) {
			calls := s.callsDuring(func() { time.Sleep(time.Minute) })
			if calls["all"] < 6 || calls["all"] > 9 || sglang && calls["/health"] > 0 {
				t.Errorf("SGLang %v, in a minute: %v", sglang, calls)
			}
		})
	}
}

func TestIdleProbesOfALargeFleetAreBoundedAndSpread(t *testing.T) {
	simulate(t, 640, nil, func(s *simulation) {
		total := 0 // 32 probes a second reach all engines in 20 s
		for range 22 {
			calls := s.callsDuring(func() { time.Sleep(time.Second) })
			total += calls["/health"]
			if calls["/health"] > 96 {
				t.Errorf("in a second: %v", calls)
			}
		}
		if total < len(s.engines) {
			t.Errorf("%d probes for %d engines", total, len(s.engines))
		}
	})
}

func TestAnsweringEnginesGetNoProbes(t *testing.T) {
	simulate(t, 2, nil, func(s *simulation) {
		calls := s.callsDuring(func() {
			for i := range 200 {
				s.send(shortRequest(i))
				time.Sleep(300 * time.Millisecond)
			}
		})
		if calls["all"] != calls["/v1/models"] || calls["all"] == 0 || calls["all"] > 6 {
			t.Errorf("in a minute: %v", calls)
		}
	})
}

var sicknesses = map[string]func(*simEngine){
	"unhealthy": func(e *simEngine) { e.health = http.StatusServiceUnavailable },
	"frozen":    func(e *simEngine) { e.frozen = true },
}

func TestEngineThatFallsSickWhileIdleGetsNoRequest(t *testing.T) {
	for name, sicken := range sicknesses {
		simulate(t, 3, nil, func(s *simulation) {
			home := s.send(shortRequest(1))
			time.Sleep(5 * time.Second)
			s.locked(func() { sicken(home.engine) })
			began := time.Now()
			if k := s.send(shortRequest(1)); k == nil || home.requests != 1 || time.Since(began) > 500*time.Millisecond {
				t.Errorf("%s: served %v after %v; the sick engine has had %d requests", name, k != nil, time.Since(began), home.requests)
			}
			if time.Sleep(2 * time.Second); s.out()[home] != api.OutProbe || s.booked() != "" {
				t.Errorf("%s: out for %q, with load %q", name, s.out()[home], s.booked())
			}
			s.locked(func() { home.engine.health, home.engine.frozen = 0, false })
			if time.Sleep(7 * time.Second); len(s.out()) > 0 {
				t.Errorf("%s: it has not returned", name)
			}
		})
	}
}

// Such as SGLang after /pause_generation, which only its /ready reports.
func TestEngineThatFallsSickUnderLoadLeavesWithinFiveSeconds(t *testing.T) {
	for name, sicken := range sicknesses {
		for _, sglang := range []bool{false, true} {
			simulate(t, 2, func(s *simulation) { s.engines[0].sglang, s.engines[1].sglang = sglang, sglang }, func(s *simulation) {
				home := s.send(shortRequest(1))
				s.locked(func() { sicken(home.engine); home.fault = stalls })
				stuck := shortRequest(1)
				stuck.timeout = 10 * time.Second
				go s.send(stuck)
				if time.Sleep(5 * time.Second); s.out()[home] != api.OutProbe {
					t.Errorf("%s, SGLang %v: out for %q", name, sglang, s.out()[home])
				}
				time.Sleep(stuck.timeout)
			})
		}
	}
}

func TestRankWithoutProgressLeavesAndReturns(t *testing.T) {
	simulate(t, 0, func(s *simulation) { s.addEngine(2) }, func(s *simulation) {
		home := s.send(shortRequest(1))
		s.locked(func() { home.fault = stalls })
		stuck := shortRequest(1)
		stuck.tokens = 4000
		stuck.stream = true
		stuck.timeout = time.Minute
		s.locked(func() { home.cached[1] = 4000 })
		go s.send(stuck)
		if time.Sleep(13 * time.Second); s.send(stuck) == nil {
			t.Error("the stalled rank still gets its conversation")
		}
		if time.Sleep(30 * time.Second); len(s.out()) != 1 || s.out()[home] != health.OutStalled {
			t.Errorf("out of service: %v", s.out())
		}
		s.locked(func() { home.fault = noFault })
		if time.Sleep(time.Minute); len(s.out()) != 0 {
			t.Errorf("after its recovery: %v", s.out())
		}
	})
}

func TestLongGenerationIsNoStall(t *testing.T) {
	simulate(t, 2, nil, func(s *simulation) {
		long := shortRequest(1)
		long.duration = 5 * time.Minute
		if calls := s.callsDuring(func() { s.send(long) }); calls[request.CompletionsPath] > 10 || strings.Contains(s.get("/metrics"), `ejections_total{reason="stalled"} 1`) {
			t.Errorf("calls %v; out of service: %v", calls, s.out())
		}
	})
}

func TestClientThatLeavesDuringAProbeIsNotBooked(t *testing.T) {
	simulate(t, 2, nil, func(s *simulation) {
		time.Sleep(7 * time.Second) // between two probes of the idle engines
		s.locked(func() {
			for _, e := range s.engines {
				e.frozen = true
			}
		})
		route, _ := s.route(shortRequest(1))
		ctx, cancel := context.WithTimeout(s.Context(), 100*time.Millisecond)
		defer cancel()
		if attempt, err := route.next(ctx); attempt != nil || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an attempt was made: %v; error: %v", attempt != nil, err)
		}
		if booked := s.booked(); booked != "" {
			t.Errorf("still booked: %q", booked)
		}
	})
}

func TestLoadSurvivesANewRegistration(t *testing.T) {
	simulate(t, 1, nil, func(s *simulation) {
		long := shortRequest(1)
		long.duration = 20 * time.Second
		go s.send(long)
		for _, unlisted := range []bool{true, false} {
			time.Sleep(3 * time.Second)
			s.locked(func() { s.engines[0].unlisted = unlisted })
		}
		time.Sleep(3 * time.Second)
		if s.send(shortRequest(2)) == nil || !strings.Contains(s.booked(), `"requests":1,"tokens":50,`) {
			t.Errorf("with one request in flight: %q", s.booked())
		}
		if time.Sleep(long.duration); s.booked() != "" {
			t.Errorf("after it: %q", s.booked())
		}
	})
}

func TestStreamThatItsClientLeavesEndsARunOfErrors(t *testing.T) {
	simulate(t, 1, nil, func(s *simulation) {
		calls := s.callsDuring(func() {
			for i := range 5 {
				s.send(simRequest{session: uint32(i), tokens: 50, status: http.StatusInternalServerError})
				route, _ := s.route(simRequest{tokens: 50, stream: true})
				a := route.Next()
				a.Responded(http.StatusOK)
				a.Observe([]byte("data: {}\n\n"))
				a.End(Canceled, nil)
				synctest.Wait()
			}
		})
		if calls[request.CompletionsPath] > 0 {
			t.Errorf("the rank was tested: %v", calls)
		}
	})
}
