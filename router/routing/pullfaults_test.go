package routing

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

func TestFirstRequestBetweenTwoEnginesPulls(t *testing.T) {
	runPullFleet(t, 4, nil, func(f *pullFleet) {
		f.wantPulls(12)
		if f.all[0].tests != 1 {
			f.Errorf("the drained engine got %d requests, want only the one that makes it list its tiers", f.all[0].tests)
		}
		if got := f.reported(func(e api.EngineReport) bool { return e.PullSource || e.Doubt != "" }); got != "e0" {
			f.Errorf("the sources and the ranks in doubt are %q", got)
		}
	})
}

func TestNewEngineTakesItsShareByPulling(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		f.change(func() { f.add() })
		time.Sleep(4 * time.Second)
		f.wantPulls(10)
		if pulls := f.all[2].pulled / pulledPrefix; pulls < 4 {
			f.Errorf("the new engine made %d of 10 pulls", pulls)
		}
	})
}

func TestLargeFleetKeepsFewSessions(t *testing.T) {
	runPullFleet(t, 80, nil, func(f *pullFleet) {
		time.Sleep(5 * time.Second)
		f.wantPulls(40)
		f.change(func() {
			for _, e := range f.all {
				if len(e.sessions) != 2*scheduler.PartnersPerSide {
					f.Errorf("%s has %d sessions", e.name, len(e.sessions))
				}
			}
		})
	})
}

func TestDeadSourceIsNotNamed(t *testing.T) {
	for name, state := range map[string]processState{"frozen": frozen, "killed": killed} {
		for _, busy := range []time.Duration{0, 700 * time.Millisecond, 1900 * time.Millisecond, 5 * time.Second} {
			t.Run(fmt.Sprint(name, " after ", busy), func(t *testing.T) {
				runPullFleet(t, 3, nil, func(f *pullFleet) {
					f.wantPulls(1)
					f.moveFor(busy)
					f.change(func() { f.all[0].state = state })
					f.moveFor(2500 * time.Millisecond)
					if named, _ := f.moveFor(20 * time.Second); named > 0 {
						f.Errorf("%d requests named the source after 3 s", named)
					}
					f.change(func() {
						f.all[0].state = running
						clear(f.all[0].sessions)
					})
					time.Sleep(70 * time.Second) // the longest ejection
					f.wantPulls(6)
				})
			})
		}
	}
}

// A stalled transfer looks like a wrong address, except that it delays its request.
func TestFailingPullsAreReportedAndRarelyTried(t *testing.T) {
	for _, hidesHits := range []bool{false, true} {
		t.Run(fmt.Sprint("hidden hits ", hidesHits), func(t *testing.T) {
			prepare := func(f *pullFleet) { f.all[1].hidesHits = hidesHits }
			runPullFleet(t, 2, prepare, func(f *pullFleet) {
				f.wantPulls(3)
				time.Sleep(time.Second)
				f.change(func() { f.lost = true })
				if named, _ := f.moveFor(time.Minute); named > 8 || f.doubted() != "e0 e1" {
					f.Errorf("%d of 120 requests named the source, and the ranks in doubt are %q", named, f.doubted())
				}
				if m := f.move(false); m.predicted != 0 {
					f.Errorf("a failing pair is predicted to pull: %+v", m)
				}
				if out := f.reported(func(e api.EngineReport) bool { return e.Out != "" && e.Out != api.OutDraining }); out != "" {
					f.Errorf("failed pulls took %s out of service", out)
				}
				f.change(func() { f.lost = false })
				f.moveFor(70 * time.Second)
				f.wantPulls(3)
				if f.doubted() != "" {
					f.Errorf("the doubt about %s outlasts the fault", f.doubted())
				}
			})
		})
	}
}

func TestMisspelledAddressIsReportedUntilItIsCorrected(t *testing.T) {
	runPullFleet(t, 4, func(f *pullFleet) { f.all[0].pullAddress = "misspelled" }, func(f *pullFleet) {
		if _, arrived := f.moveFor(2 * time.Second); arrived > 0 || f.doubted() != "e0" {
			f.Errorf("%d pulls arrived, and the ranks in doubt are %q", arrived, f.doubted())
		}
		f.change(func() { f.all[0].pullAddress = "e0:5710" })
		time.Sleep(4 * time.Second)
		if f.doubted() != "" {
			f.Errorf("the doubt about %s outlasts the address", f.doubted())
		}
		f.wantPulls(6)
	})
}

func TestOneEvictionCostsOnePrediction(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		for range 4 {
			f.change(func() { f.lost = true })
			f.move(false)
			f.change(func() { f.lost = false })
			if m := f.move(false); m.cached == 0 || f.doubted() != "" {
				f.Fatalf("after one miss: %+v, and the ranks in doubt are %q", m, f.doubted())
			}
			f.wantPulls(1)
		}
	})
}

// Otherwise drain --wait would end, although the other conversations can still pull.
func TestDrainedEngineRemainsASourceAfterOneEviction(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		f.change(func() { f.lost = true })
		for _, want := range []string{"e0", ""} {
			f.move(false)
			if got := f.reported(func(e api.EngineReport) bool { return e.PullSource }); got != want {
				f.Errorf("the sources are %q, want %q", got, want)
			}
		}
	})
}

func TestReportCountsAPullAsPulledAndItsMissAsHeldElsewhere(t *testing.T) {
	runPullFleet(t, 2, nil, func(f *pullFleet) {
		f.wantPulls(2)
		f.change(func() { f.lost = true })
		f.move(false)
		want := api.ModelReport{Model: "m", PromptTokens: 9000, ReportedPromptTokens: 9000, PulledTokens: 2 * pulledPrefix, OtherWorkerTokens: pulledPrefix}
		if got, _ := f.core.models.take(); len(got) != 1 || got[0] != want {
			f.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestNoPullFromAnUnsuitableSource(t *testing.T) {
	for name, prepare := range map[string]func(source, target *pullEngine){
		"other weights":              func(source, _ *pullEngine) { source.weights = "/other" },
		"another revision":           func(source, _ *pullEngine) { source.fingerprint = "vllm-0.36.0-bbbbbbbb" },
		"new weights at the path":    func(_, target *pullEngine) { target.logprob = -1.5 },
		"no evidence of the weights": func(source, target *pullEngine) { source.logprob, target.logprob = 0, 0 },
		"old source":                 func(source, _ *pullEngine) { source.version = "0.35.1" },
		"old target":                 func(_, target *pullEngine) { target.version = "0.35.1" },
		"weights that can be set":    func(source, _ *pullEngine) { source.development = true },
		"nothing in host memory":     func(source, _ *pullEngine) { source.holds = false },
		"the target's own address":   func(_, target *pullEngine) { target.pullAddress = "e0" },
		"one host with default port": func(source, target *pullEngine) { source.servingHost, target.servingHost = "h:1", "h:2" },
	} {
		t.Run(name, func(t *testing.T) {
			runPullFleet(t, 2, func(f *pullFleet) { prepare(f.all[0], f.all[1]) }, func(f *pullFleet) {
				if named, _ := f.moveFor(5 * time.Second); named > 0 {
					f.Errorf("%d requests named a source", named)
				}
			})
		})
	}
}

// A rolling update restarts an engine at its URL, with other weights at the same path.
func TestRestartedEngineMustShowItsWeightsAgain(t *testing.T) {
	for witness, stop := range map[string]func(*pullEngine){
		"a probe":   func(e *pullEngine) { e.state = killed },
		"the index": func(e *pullEngine) { e.streamFault = "connection refused" }, // a large fleet's idle engines are rarely probed
	} {
		for restarted, role := range []string{"source", "target"} {
			t.Run(witness+" sees the "+role, func(t *testing.T) {
				runPullFleet(t, 2, nil, func(f *pullFleet) {
					e := f.all[restarted]
					restart := func(logprob float64) {
						f.change(func() { stop(e) })
						time.Sleep(12 * time.Second)
						f.change(func() {
							e.state = running
							e.streamFault = ""
							e.logprob = logprob
							clear(e.sessions)
						})
					}
					f.wantPulls(1)
					restart(-1.5)
					if named, _ := f.moveFor(80 * time.Second); named > 0 {
						f.Errorf("%d requests named a source with other weights", named)
					}
					restart(-1.01)
					time.Sleep(70 * time.Second) // the longest ejection
					f.wantPulls(3)
				})
			})
		}
	}
}

// Two engines may have read the same path before and after its adapter was replaced.
func TestAdapterIsNeverPulled(t *testing.T) {
	for _, path := range []string{"/adapter", "/other", ""} {
		runPullFleet(t, 2, func(f *pullFleet) { f.all[0].adapter = path }, func(f *pullFleet) {
			if m := f.move(true); m.source != "" {
				f.Errorf("with the source's adapter from %q: %+v", path, m)
			}
			f.wantPulls(1)
		})
	}
}

func TestFallbackOfAPullIsNeitherItsSourceNorOtherWeights(t *testing.T) {
	prepare := func(f *pullFleet) {
		f.all[0].draining = false
		f.all[3].weights = "/other"
		f.all[4].logprob = -1.5
	}
	runPullFleet(t, 5, prepare, func(f *pullFleet) {
		for session := range uint32(50) { // the requests stay in flight, until one moves away from the source
			route, _ := f.route(simRequest{session: session, tokens: 3000})
			a := route.Next()
			defer a.End(Withheld, nil)
			if a.booking.Source == nil {
				continue
			}
			engines := f.core.scheduler.Fallbacks(&route.request, 4, a.interchangeable)
			if len(engines) != 1 || !slices.Contains([]string{"e1", "e2"}, engines[0].URL.Host) {
				f.Errorf("a pull by %s has %d fallbacks", a.target.Worker, len(engines))
			}
			return
		}
		f.Error("no request left the busy source")
	})
}
