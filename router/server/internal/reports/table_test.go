package reports

import (
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
)

// rig is a table in virtual time.
type rig struct {
	*testing.T
	*Table
	cut    atomic.Bool
	number uint64
}

func run(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t}
		r.Table = New(r.cut.Load)
		defer r.Close()
		test(r)
	})
}

// report returns the next report of a router with three ranks.
func (r *rig) report(name string, engines ...api.EngineReport) *api.RouterReport {
	r.number++
	report := &api.RouterReport{Name: name, Kind: "proxy", Group: "default", Number: r.number, Ranks: 3, Engines: engines}
	for _, e := range engines {
		report.Requests += e.Requests
		report.InFlight += e.InFlight
		if e.Out == api.OutDraining {
			report.RanksDrained++
		} else if e.Out != "" {
			report.RanksOut++
		}
	}
	return report
}

func (r *rig) accept(reports ...*api.RouterReport) {
	r.Helper()
	for _, report := range reports {
		if err := r.Accept(report); err != nil {
			r.Fatal(err)
		}
	}
}

func (r *rig) wantProblems(want string, workers ...api.Worker) {
	r.Helper()
	var got []string
	for _, p := range api.Diagnose(&api.Status{Readiness: api.Readiness{Ready: true}, Routing: new(r.Summary())}, nil, workers) {
		got = append(got, p.Severity+" "+p.Kind+": "+p.Text)
	}
	if text := strings.Join(got, "\n"); text != want {
		r.Errorf("problems:\n%s\nwant:\n%s", text, want)
	}
}

type size struct {
	bytes, routers int
	ticking        bool
}

func (r *rig) size() size {
	r.mu.Lock()
	defer r.mu.Unlock()
	return size{r.bytes, len(r.routers), r.timer != nil}
}

func busy(id string, requests, inFlight uint64) api.EngineReport {
	return api.EngineReport{Instance: id, Counts: api.Counts{Requests: requests, InFlight: inFlight}}
}

func out(id, reason string) api.EngineReport {
	return api.EngineReport{Instance: id, Out: reason, OutDetail: "why"}
}

func TestRepeatedAndDelayedReportsChangeNothing(t *testing.T) {
	run(t, func(r *rig) {
		first, second := r.report("p", busy("a", 5, 4), out("b", "probe")), r.report("p", busy("a", 2, 1))
		r.accept(first, first, second, second, first, r.report("q", busy("a", 10, 2)))
		got := r.Routing(false)
		want := api.Traffic{Requests: 17, InFlight: 3}
		if got.Total != want || len(got.Engines) != 1 || got.Engines[0].Traffic != want || got.Routers[0].Requests != 7 || got.Ranks != 3 || got.RanksOut != 0 {
			r.Errorf("%+v", got)
		}
	})
}

func TestWindowAndHistory(t *testing.T) {
	run(t, func(r *rig) {
		time.Sleep(time.Second)
		for i := range 400 {
			r.accept(r.report("p", busy("a", 6, 2), busy("b", 2, 5)))
			time.Sleep(api.ReportInterval)
			if s := r.Summary(); math.Abs(float64(s.Total.Requests)/float64(s.WindowSeconds)-4) > 0.2 {
				r.Fatalf("report %d: %d requests in %d s, want 4 per second", i, s.Total.Requests, s.WindowSeconds)
			}
		}
		h := r.Routing(false).History
		want := api.RoutingSample{AgeSeconds: 1, Traffic: api.Traffic{Requests: 40, InFlight: 7}, Ranks: 3, BusiestInFlight: 5}
		if len(h) != historySteps || h[len(h)-1] != want || h[0].AgeSeconds != 591 {
			r.Errorf("%d samples from %+v to %+v", len(h), h[0], h[len(h)-1])
		}
		time.Sleep(11 * time.Minute)
		if got := r.Routing(false); len(got.Routers)+len(got.Engines)+len(got.History)+r.size().bytes != 0 || got.Total != (api.Traffic{}) || r.size().ticking {
			r.Errorf("after everything expired: %d bytes, %+v", r.size().bytes, got)
		}
	})
}

func TestFirstTokenQuantiles(t *testing.T) {
	for _, longest := range []time.Duration{50 * time.Millisecond, time.Second, time.Minute} {
		var x tally
		for i := range time.Duration(1000) {
			x.firstTokens[api.FirstTokenBucket(longest*i/1000)]++
		}
		got, ms := x.traffic(0), float64(longest.Milliseconds())
		if math.Abs(got.FirstTokenP50Ms/ms/0.5-1) > 0.05 || math.Abs(got.FirstTokenP90Ms/ms/0.9-1) > 0.2 {
			t.Errorf("uniform up to %v: %+v", longest, got)
		}
	}
}

func TestOutages(t *testing.T) {
	silent := func(id api.ID) api.Worker {
		return api.Worker{Instance: id, Group: "default", Listeners: map[string]api.Listener{"0": {Status: "pending", LastError: "refused"}}}
	}
	run(t, func(r *rig) {
		r.accept(r.report("p", out("a", "draining"), out("b", "probe")), r.report("q"))
		const one = "warning engine_out: 1 of 3 ranks out of service: b rank 0 (probe: why; at 1 of 2 routers)"
		r.wantProblems(one, silent("b"))
		r.wantProblems("critical no_publisher: 2 workers with no publisher: start the engine, or unregister it (see kvcluster workers)\n"+one, silent("b"), silent("c"))
		if got := r.Routing(true).Engines; len(got) != 2 || got[0].Out != "draining" {
			r.Errorf("engines that are out: %+v", got)
		}

		r.accept(r.report("p", out("a", "draining"), out("b", "probe"), out("c", "errors")), r.report("q", out("b", "unreachable"), out("c", "errors")))
		r.wantProblems("critical all_engines_out: no engine is in service at 1 of 2 routers: b rank 0 (probe), c rank 0 (errors)")

		r.accept(r.report("p", out("a", "draining"), out("b", "draining"), out("c", "draining")), r.report("q"))
		r.wantProblems("")

		r.accept(r.report("p", out("a", "draining"), out("b", "loading"), out("c", "loading")), r.report("q", out("a", "draining"), out("b", "loading"), out("c", "loading")))
		r.wantProblems("warning all_engines_out: waiting for the first engine to load: b rank 0 (loading), c rank 0 (loading)")
		r.accept(r.report("p"), r.report("q"))

		many := r.report("big")
		many.Group, many.Ranks, many.RanksOut = "g", 2000, 500
		for i := range 500 {
			many.Engines = append(many.Engines, out(fmt.Sprintf("e%03d", i), "stalled"))
		}
		r.accept(many)
		r.wantProblems("warning engine_out: 500 of 2000 ranks out of service in routing group g: e000 rank 0 (stalled), e001 rank 0 (stalled), e002 rank 0 (stalled), and 497 more")
	})
}

const vanishedP = "warning router_vanished: 1 router stopped reporting without a shutdown: proxy p (15s ago); see its log"

func TestVanishedRouterIsAProblemForALimitedTime(t *testing.T) {
	run(t, func(r *rig) {
		r.accept(r.report("p", out("a", "probe"), busy("b", 0, 3)))
		time.Sleep(vanishAfter)
		r.wantProblems(vanishedP)
		if got := r.Routing(false); len(got.Engines) != 0 || got.Total.InFlight != 0 {
			r.Errorf("its load and health remain: %+v", got)
		}
		time.Sleep(forgetAfter)
		r.wantProblems("")
	})
}

func TestShutdownAndRestart(t *testing.T) {
	run(t, func(r *rig) {
		delayed, final := r.report("q", out("a", "probe")), r.report("q", busy("a", 1, 0))
		final.Final = true
		r.accept(r.report("p"), final, delayed)
		time.Sleep(vanishAfter)
		r.wantProblems(vanishedP)

		restarted := r.report("p")
		restarted.Boot, restarted.Number = 2, 1
		r.accept(restarted)
		if r.wantProblems(""); len(r.Summary().Routers) != 1 {
			r.Errorf("after a restart: %+v", r.Summary())
		}
		if r.accept(r.report("p")); len(r.Summary().Routers) != 2 {
			r.Errorf("two live routers of one name: %+v", r.Summary())
		}
	})
}

func TestNodeThatMayHaveMissedAShutdownRaisesNoProblem(t *testing.T) {
	for name, interrupt := range map[string]func(*rig){
		"paused": func(r *rig) {
			r.mu.Lock()
			r.timer.Stop()
			r.mu.Unlock()
			time.Sleep(20 * time.Second)
			r.tick()
		},
		"cut off": func(r *rig) {
			r.cut.Store(true)
			time.Sleep(20 * time.Second)
			r.wantProblems("")
			r.cut.Store(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				r.accept(r.report("p"), r.report("gone"), r.report("queued"))
				interrupt(r)
				r.accept(r.report("queued"))
				for range 10 {
					r.wantProblems("")
					time.Sleep(api.ReportInterval)
					r.accept(r.report("p"))
				}
				time.Sleep(vanishAfter)
				r.wantProblems(vanishedP)
			})
		})
	}
}

func TestElectionDoesNotHideAVanishedRouter(t *testing.T) {
	run(t, func(r *rig) {
		r.accept(r.report("p"))
		r.cut.Store(true)
		time.Sleep(3 * time.Second)
		r.cut.Store(false)
		time.Sleep(vanishAfter - 3*time.Second)
		r.wantProblems(vanishedP)
	})
}

func TestRoutersAreBounded(t *testing.T) {
	run(t, func(r *rig) {
		for i := range maxRouters {
			r.accept(r.report(fmt.Sprint(i)))
		}
		if err := r.Accept(r.report("more")); err == nil || !strings.Contains(err.Error(), "256 routers") {
			r.Errorf("one more: %v", err)
		}
		time.Sleep(vanishAfter)
		if r.accept(r.report("more")); r.size().routers != maxRouters {
			r.Errorf("%d routers", r.size().routers)
		}
	})
}

func TestMemoryIsBounded(t *testing.T) {
	if size := reflect.TypeFor[rank]().Size() + 4*reflect.TypeFor[rankKey]().Size(); size > rankBytes || reflect.TypeFor[row]().Size() > rowBytes {
		t.Errorf("a rank takes %d bytes with its map entry", size)
	}
	run(t, func(r *rig) {
		var err error
		for i := 0; err == nil && i < 100; i++ {
			report := r.report("p")
			for j := range 800 {
				report.Engines = append(report.Engines, busy(fmt.Sprintf("%4000d", i*800+j), 1, 1))
			}
			err = r.Accept(report)
		}
		if err == nil || r.size().bytes > maxBytes {
			r.Errorf("%d bytes: %v", r.size().bytes, err)
		}
		time.Sleep(2 * time.Minute)
		if r.accept(r.report("p")); r.size().bytes != 0 {
			r.Errorf("%d bytes remain", r.size().bytes)
		}
	})
}

func fullReport() *api.RouterReport {
	counts := api.Counts{Requests: 2, Errors: 1, InFlight: 3, PromptTokens: 7, PredictedTokens: 4, ReportedPromptTokens: 6, ReportedTokens: 5, FirstTokens: []uint32{0, 8}}
	return &api.RouterReport{
		Name: "<p>\x1b", Kind: "proxy", Group: "g", Version: "v", Boot: math.MaxUint64, Number: 9, Final: true, Ranks: 12, RanksOut: 10, RanksDrained: 2, Counts: counts,
		Clients: api.Clients{Requests: 9, Failed: 4, Rejected: 3, Routed: 8, Unscored: 2, RoutingMicros: 70, LastFailure: "f", LastRejection: "r", ModelsWithoutWorkers: "m", RouteWithoutScores: "/r", HistoryRewritten: "h"},
		Engines: []api.EngineReport{{Instance: "é", Rank: 11, Counts: counts, Out: "probe", OutDetail: `"why"`, Unindexed: true}},
		Queues: []api.QueueReport{{
			QueueName: api.QueueName{Model: "m", Priority: "low", Tenant: "t"},
			Waits:     api.Waits{Waiting: 1, OldestMs: 2, InFlight: 3, Requests: 4, WaitMs: 6, LongestMs: 5},
		}},
		Secrets: api.SecretFaults{Invalid: "i", Expiring: "s", Expired: "e"},
		Models:  []api.ModelReport{{Model: "m", PromptTokens: 7, OtherWorkerTokens: 2, UnscoredTokens: 1}},
	}
}

func TestParseReadsEveryField(t *testing.T) {
	body, _ := json.Marshal(fullReport())
	if got, err := Parse(body); err != nil || !reflect.DeepEqual(got, fullReport()) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestParseRefuses(t *testing.T) {
	const head = `{"name":"p","number":1,"later":[{}],`
	for body, want := range map[string]string{
		`{}`:                             "name and number are required",
		head + `"ranks_out":1}`:          "exceed the 0 ranks",
		head + `"errors":1}`:             "errors exceed requests",
		head + `"requests":-1}`:          `"requests"`,
		head + `"engines":[{}]}`:         "instance_id is required",
		head + `"final":true} x`:         "line 1",
		head + "\"kind\":\"\xff\"}":      "UTF-8",
		head + `"requests":1e30}`:        `"requests"`,
		head + `"engines":[{"rank":"0"}`: `"rank"`,

		head + `"version":"` + strings.Repeat("x", 257) + `"}`:                 "257 bytes exceed the limit of 256",
		head + `"models":[{}]}`:                                                "model_name is required",
		head + `"models":[{"model_name":"m","unscored_tokens":1}]}`:            "exceed the prompt tokens",
		head + `"models":[` + strings.Repeat(`{"model_name":"m"},`, 2048+1):    "more than 2048 models",
		head + `"queues":[` + strings.Repeat(`{"model_name":"m"},`, 1024+1):    "more than 1024 queues",
		head + `"first_tokens":[` + strings.Repeat("0,", 33):                   "more than 32 buckets",
		head + `"engines":[` + strings.Repeat(`{"instance_id":"a"},`, 16384+1): "more than 16384 rows",
	} {
		if _, err := Parse([]byte(body)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80s: %v, want %q", body, err, want)
		}
	}
}

func FuzzReport(f *testing.F) {
	report := fullReport()
	for _, report.Final = range []bool{false, true} {
		body, _ := json.Marshal(report)
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		report, err := Parse(body)
		if err != nil {
			return
		}
		if !json.Valid(body) {
			t.Fatal("accepted invalid JSON")
		}
		table := New(func() bool { return false })
		defer table.Close()
		for range 2 {
			if err := table.Accept(report); err != nil {
				t.Fatal(err)
			}
		}
		got := table.Routing(false)
		api.Diagnose(&api.Status{Routing: &got.RoutingSummary}, nil, nil)
		if _, err := json.Marshal(got); err != nil || got.Total.Requests != report.Requests || got.RanksOut > got.Ranks {
			t.Fatalf("%+v, %v", got, err)
		}
	})
}

func TestWhatClientsReceiveIsAProblemForOneWindow(t *testing.T) {
	for clients, want := range map[api.Clients]string{
		{Requests: 100, Failed: 4, Rejected: 80}:                "",
		{Requests: 1, Failed: 1}:                                "",
		{Requests: 20, Failed: 2, LastFailure: "no_workers"}:    "critical requests_failing: requests failed in the last 10 s: 4 of 40 at p, last with no_workers; see kvcluster workers and the router's log",
		{Requests: 2, Rejected: 2, LastRejection: "400 from a"}: "warning requests_rejected: requests were rejected in the last 10 s: 4 of 4 at p, last with 400 from a; check the clients' model names and keys, and the engines' logs",
		{Routed: 100, Unscored: 9}:                              "",
		{Routed: 10, Unscored: 2}:                               "warning requests_unscored: requests had no cache scores in the last 10 s: 4 of 20 at p; the router's log says whether to raise --index-timeout or --tokenize-timeout, or to set --tokenizer-url",
		{RouteWithoutScores: "/v1/responses"}:                   "warning route_without_scores: requests to /v1/responses have no cache scores, because an engine refuses to tokenize them; start vLLM with --enable-scale-out",
		{ModelsWithoutWorkers: "m"}:                             "warning model_without_workers: no worker serves m: its requests receive 503; start one, or undo a drain",
	} {
		run(t, func(r *rig) {
			for step := range 2 + windowSteps {
				report := r.report("p")
				if step < 2 {
					report.Clients = clients
				}
				r.accept(report)
				if step == 1 {
					r.wantProblems(want)
				}
				time.Sleep(stepLength)
			}
			r.wantProblems("")
		})
	}
}

func TestDoubtLastsUntilItsRouterWithdrawsIt(t *testing.T) {
	run(t, func(r *rig) {
		for _, step := range []struct{ router, doubt, want string }{
			{"a", api.DoubtSilentTier, api.DoubtSilentTier}, {"b", "", api.DoubtSilentTier}, {"a", "", ""}, {"a", "of a later release", ""},
		} {
			r.accept(r.report(step.router, api.EngineReport{Instance: "e", Counts: api.Counts{Requests: 1}, Doubt: step.doubt}))
			if got := r.ranks[rankKey{"default", "e", 0}].doubt(); got != step.want || (r.Doubts() == nil) != (got == "") {
				r.Errorf("%+v: got %q and %v", step, got, r.Doubts())
			}
		}
		r.accept(r.report("a", api.EngineReport{Instance: "e", Doubt: api.DoubtSilentTier}))
		first := r.Doubts()
		r.accept(r.report("a", api.EngineReport{Instance: "e", Doubt: api.DoubtSilentTier}))
		if first == nil || r.Doubts() != first {
			r.Errorf("an idle rank has the doubts %v, and then %v", first, r.Doubts())
		}
		time.Sleep(vanishAfter + 2*tickEvery)
		if r.Doubts() != nil {
			r.Error("the doubt outlasts its router")
		}
	})
}
