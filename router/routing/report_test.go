package routing

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/routing/fleet"
	"github.com/kvcluster/kvcluster/router/routing/policy"
	"github.com/kvcluster/kvcluster/router/routing/scheduler"
)

// inbox is the index's end of the reports. The simulation's mutex guards it.
type inbox struct {
	*simulation
	status   int // of its responses; 0 = it never responds
	received []api.RouterReport
	log      strings.Builder // of the core; read it after stop
	stop     func()
}

func simulateReports(t *testing.T, engines, status int, test func(*inbox)) {
	in := &inbox{status: status}
	configure := func(s *simulation) { in.simulation, s.report, s.log = s, in.serve, slog.NewTextHandler(&in.log, nil) }
	simulate(t, engines, configure, func(s *simulation) {
		in.stop = s.core.Report("proxy", &net.TCPAddr{IP: net.IPv4zero, Port: 8080})
		defer in.stop()
		test(in)
	})
}

func (in *inbox) serve(w http.ResponseWriter, r *http.Request) {
	var report api.RouterReport
	if err := json.NewDecoder(r.Body).Decode(&report); err != nil {
		in.Error(err)
	}
	in.mu.Lock()
	in.received = append(in.received, report)
	status := in.status
	in.mu.Unlock()
	if status == 0 {
		<-r.Context().Done()
	} else {
		w.WriteHeader(status)
	}
}

// after returns the last report after a delay.
func (in *inbox) after(delay time.Duration) (last api.RouterReport) {
	time.Sleep(delay)
	synctest.Wait()
	in.locked(func() { last = in.received[len(in.received)-1] })
	return last
}

func TestReportsCountEachRequestOnce(t *testing.T) {
	simulateReports(t, 3, http.StatusOK, func(in *inbox) {
		in.after(time.Second)
		in.locked(func() { in.engines[1].ranks[0].cached[1] = 40 })
		respond := func(usage string) *Attempt {
			route, _ := in.route(simRequest{session: 1, tokens: 50, stream: true})
			a := route.Next()
			a.Responded(http.StatusOK)
			time.Sleep(7 * time.Millisecond)
			a.Observe([]byte(`data: {"usage":{"completion_tokens":1` + usage + "}}\n\n"))
			return a
		}
		respond(``).End(Completed, nil) // so far, the engine may never state cached tokens
		respond(`,"prompt_tokens_details":{"cached_tokens":32}`).End(Completed, nil)
		respond(``).End(Completed, nil) // a miss
		open := respond(``)
		respond(``).End(Broken, net.ErrClosed)
		want := api.Counts{
			Requests: 4, Errors: 1, InFlight: 1, PromptTokens: 150, PredictedTokens: 120, ReportedPromptTokens: 100, ReportedTokens: 32, FirstTokens: []uint32{0, 0, 5},
			BestTokens: 120, ReportedPredictedTokens: 80,
		}
		for range 2 {
			got := in.after(api.ReportInterval)
			if !reflect.DeepEqual(got.Counts, want) || !reflect.DeepEqual(got.Engines, []api.EngineReport{{Instance: "e1", Counts: want}}) || got.Ranks != 3 {
				in.Errorf("got %+v\nwant %+v", got, want)
			}
			want = api.Counts{InFlight: 1}
		}
		open.End(Canceled, nil)
		if got := in.after(2 * api.ReportInterval); got.Engines != nil || !reflect.DeepEqual(got.Counts, api.Counts{}) || got.Final {
			in.Errorf("idle: %+v", got)
		}
		if !strings.Contains(in.get("/metrics"), "kvcluster_proxy_first_token_seconds_count 5") {
			in.Error("the histogram lacks the first tokens")
		}
		if in.stop(); !in.after(0).Final {
			in.Error("no final report")
		}
	})
}

func TestReportsSayWhatEachModelLostToRouting(t *testing.T) {
	simulateReports(t, 2, http.StatusOK, func(in *inbox) {
		in.after(time.Second)
		in.locked(func() { in.engines[1].ranks[0].cached[1] = 40 })
		serve := func(engine int, usage string) {
			route, _ := in.route(simRequest{session: 1, tokens: 50})
			a := route.bookOn(route.request.Targets[engine : engine+1])
			a.Responded(http.StatusOK)
			a.Observe([]byte(`{"usage":{` + usage + `}}`))
			a.End(Completed, nil)
		}
		const hit = `"prompt_tokens":50,"prompt_tokens_details":{"cached_tokens":32}`
		serve(1, "")  // the best rank
		serve(0, "")  // lacks 40
		serve(0, hit) // lacks 8, as its engine shows
		in.query = func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) }
		serve(1, hit)
		want := []api.ModelReport{{Model: "m", PromptTokens: 200, OtherWorkerTokens: 48, UnscoredTokens: 50, ReportedPromptTokens: 100, UnpredictedTokens: 32}}
		for range 2 {
			if got := in.after(api.ReportInterval).Models; !reflect.DeepEqual(got, want) {
				in.Errorf("got %+v, want %+v", got, want)
			}
			want = nil
		}
	})
}

// The engine stops at every point of the probe and report intervals. One second is left for the status command.
func TestStoppedEngineOfAnIdleRouterIsReportedWithin14Seconds(t *testing.T) {
	for name, sicken := range sicknesses {
		for offset := time.Duration(0); offset < 11*time.Second; offset += 410 * time.Millisecond {
			simulateReports(t, 2, http.StatusOK, func(in *inbox) {
				time.Sleep(offset)
				e := in.engines[1]
				in.locked(func() { sicken(e) })
				got := in.after(14 * time.Second)
				if got.RanksOut != 1 || len(got.Engines) != 1 || got.Engines[0].Out != api.OutProbe || got.Engines[0].OutDetail == "" {
					in.Fatalf("%s after %v: %+v", name, offset, got)
				}
				in.locked(func() { e.health, e.frozen = 0, false })
				if got := in.after(10 * time.Second); got.RanksOut != 0 || got.Engines != nil {
					in.Errorf("%s, recovered: %+v", name, got)
				}
			})
		}
	}
}

func TestFailingReportsLogOnceAndLeaveRoutingAlone(t *testing.T) {
	for _, c := range []struct {
		status, maxReports int
		line               string
	}{
		{http.StatusNotFound, 15, "requires version 1.2"},
		{http.StatusForbidden, 15, "token with the report role"},
		{http.StatusServiceUnavailable, 301, "cannot report"},
		{0, 301, "cannot report"},
	} {
		simulateReports(t, 2, c.status, func(in *inbox) {
			for i := range 60 {
				if began := time.Now(); in.send(shortRequest(i)) == nil || time.Since(began) > 0 {
					in.Fatalf("status %d: request %d failed or was delayed", c.status, i)
				}
				time.Sleep(10 * time.Second)
			}
			in.locked(func() {
				in.status = http.StatusOK
				if len(in.received) > c.maxReports {
					in.Errorf("status %d: %d reports in 10 minutes", c.status, len(in.received))
				}
				in.received = nil
			})
			in.after(maxReportPause + 2*api.ReportInterval)
			in.stop()
			in.locked(func() {
				if n := in.received[0].Requests; n > 0 {
					in.Errorf("status %d: the first report after the failure has %d old requests", c.status, n)
				}
			})
			if log := in.log.String(); strings.Count(log, "WARN") != 1 || !strings.Contains(log, c.line) {
				in.Errorf("status %d:\n%s", c.status, log)
			}
		})
	}
}

func TestDefaultNames(t *testing.T) {
	for address, want := range map[string]string{
		"127.0.0.1:8080": "h:8080", "[::]:8081": "h:8081", "127.0.0.2:8080": "h/127.0.0.2:8080", "[::1]:8080": "h/[::1]:8080",
	} {
		if got := defaultName("h", net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address))); got != want {
			t.Errorf("%s: %q, want %q", address, got, want)
		}
	}
}

func TestOversizedReportKeepsTheRanksThatAreOut(t *testing.T) {
	const many = 1 << 30
	counts := api.Counts{
		Requests: many, Errors: many, InFlight: many, PromptTokens: many, PredictedTokens: many, ReportedPromptTokens: many, ReportedTokens: many, FirstTokens: []uint32{99999},
		BestTokens: many, ReportedPredictedTokens: many,
	}
	for id, n := range map[string]int{"a": 20000, strings.Repeat("<", api.MaxReportID): 500} {
		rows := make([]api.EngineReport, n)
		for i := range rows {
			rows[i] = api.EngineReport{Instance: id, Rank: uint32(i), Counts: counts}
		}
		rows[n-1].Out, rows[n-1].OutDetail = api.OutProbe, clip("x"+strings.Repeat("é", 200))
		tokens := modelTokens{sums: map[string]api.ModelReport{}}
		for i := range 3000 {
			name := fmt.Sprintf("organization/model-%40d", i)
			tokens.sums[name] = api.ModelReport{Model: name, PromptTokens: 1<<40 - uint64(i), OtherWorkerTokens: 1 << 38, UnscoredTokens: 1 << 38,
				ReportedPromptTokens: 1 << 40, UnpredictedTokens: 1 << 40}
		}
		models, modelBytes := tokens.take()
		if encoded, _ := json.Marshal(models); len(models) < 1000 || len(encoded) > modelBytes || models[0].PromptTokens != 1<<40 {
			t.Errorf("%d models in %d bytes, of %d reserved", len(models), len(encoded), modelBytes)
		}
		rows = fitReport(rows, api.MaxReportBody-modelBytes)
		body, _ := json.Marshal(api.RouterReport{Engines: rows, Models: models})
		if len(body) > api.MaxReportBody || len(rows) > api.MaxReportEngines || len(rows) < 100 || len(rows[0].OutDetail) != api.MaxReportText-1 {
			t.Errorf("%d rows in %d bytes; the first is out for %q", len(rows), len(body), rows[0].OutDetail)
		}
	}
}

func TestIdleRanksAreReportedOnlyIfDrainedOrUnindexed(t *testing.T) {
	c := coreWithRanks(t, 2000)
	all := c.fleet.Load().All
	all[1].Draining = true
	all[2].Unindexed = true
	want := &api.RouterReport{Ranks: 2000, RanksDrained: 1, Engines: []api.EngineReport{{Instance: "engine-1", Out: api.OutDraining}, {Instance: "engine-2", Unindexed: true}}}
	if got := c.nextReport(api.RouterReport{}); !reflect.DeepEqual(got, want) {
		t.Errorf("%+v", got)
	}
}

// BenchmarkReport accounts for a request on each busy rank of 2,000, and builds and encodes the report.
func BenchmarkReport(b *testing.B) {
	for _, busy := range []int{0, 2000} {
		b.Run(fmt.Sprint("busy=", busy), func(b *testing.B) {
			c := coreWithRanks(b, 2000)
			size := 0
			for b.Loop() {
				for _, t := range c.fleet.Load().All[:busy] {
					booking := c.scheduler.BookSent(&scheduler.Request{Generation: true, Prompt: &policy.Prompt{}}, []*scheduler.Target{t})
					c.scheduler.FirstToken(booking)
					c.scheduler.End(booking, &scheduler.Outcome{Counts: api.Counts{PromptTokens: 8000, PredictedTokens: 6000, ReportedPromptTokens: 8000, ReportedTokens: 6000}})
				}
				body, _ := json.Marshal(c.nextReport(api.RouterReport{Name: "proxy-1:8080"}))
				size = len(body)
			}
			b.ReportMetric(float64(size), "body-bytes")
		})
	}
}

// coreWithRanks returns a core that calls no engine.
func coreWithRanks(t testing.TB, ranks int) *Core {
	c, err := New(Defaults("index"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.cancel)
	c.transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
	for i := range ranks {
		l := api.Listener{Registration: api.Registration{ServingURL: fmt.Sprint("http://engine-", i)}}
		c.watcher.workers = append(c.watcher.workers, api.Worker{Instance: api.ID(fmt.Sprint("engine-", i)), Model: "m", Group: "default", Listeners: map[string]api.Listener{"0": l}})
	}
	c.watcher.outdated.Store(true)
	c.watcher.rebuild()
	return c
}

// scoresOf credits the first ranks of a fleet with some tokens.
func scoresOf(f *fleet.Fleet, ranks int, tokens uint64) fleet.Scores {
	var ids []api.RankID
	for _, t := range f.All {
		ids = append(ids, api.RankID{Instance: api.ID(t.Worker)})
	}
	return f.Scores("m", &api.RankScores{Table: api.NewRankTable(ids), Runs: []api.Run{{End: ranks, Tiers: api.Tiers{GPU: tokens, CPU: tokens, Disk: tokens}}}})
}

func TestRoutingDelayAndUnscoredRequestsAreReported(t *testing.T) {
	failLate := func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(30 * time.Millisecond)
		w.WriteHeader(http.StatusBadRequest)
	}
	simulate(t, 1, func(s *simulation) { s.query = failLate }, func(s *simulation) {
		s.send(shortRequest(1))
		s.serveWithoutGeneration()
		if got := s.core.nextReport(api.RouterReport{}).Clients; got != (api.Clients{Routed: 2, Unscored: 1, RoutingMicros: 30_000}) {
			t.Errorf("%+v", got)
		}
	})
}
