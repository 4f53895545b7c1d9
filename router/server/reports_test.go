package server

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/auth"
	"github.com/kvcluster/kvcluster/router/server/servertest"
)

const sickReport = `{"name":"p\u001b<b>","kind":"proxy","routing_group":"default","number":1,"ranks":2,"ranks_out":1,"requests":3,
	"engines":[{"instance_id":"a","out":"probe","out_detail":"HTTP 500"},{"instance_id":"b","requests":3,"unindexed":true}]}`

func TestReportShowsInStatusRoutingAndMetrics(t *testing.T) {
	f := setup(t, Config{})
	contains := func(path string, parts ...string) {
		t.Helper()
		a := f.get(path)
		checkAgainstSpec(t, servertest.Request{Method: "GET", Path: path}, servertest.Answer{Status: a.status, Header: a.header, Body: a.body})
		for _, part := range parts {
			if want, absent := strings.CutPrefix(part, "!"); strings.Contains(a.body, want) == absent {
				t.Errorf("%s, expected %s: %.2000s", path, part, a.body)
			}
		}
	}
	contains("/status", `!"routing"`)
	contains("/routing", `"routers":[]`, `"engines":[]`, `"history":[]`)
	contains("/metrics", `kvcluster_routers{state="vanished"} 0`, "kvcluster_routed_ranks_out 0")
	f.mustPost("/routing/report", sickReport, 200)
	contains("/status", `"name":"p\u001b<b>"`, `"kind":"engine_out"`, "a rank 0 (probe: HTTP 500)")
	contains("/routing", `"instance_id":"b"`, `"unindexed":true`)
	contains("/routing?engines=out", `"out":"probe"`, `!"instance_id":"b"`)
	contains("/routing?engines=sick", "expected out")
	contains("/metrics", `kvcluster_routers{state="reporting"} 1`, "kvcluster_routed_ranks_out 1")
}

type relayingCluster struct {
	*fakeCluster
	relayed []string
}

func (c *relayingCluster) RelayReport(body []byte, _ bool) {
	c.relayed = append(c.relayed, string(body))
}
func (c *relayingCluster) CutOff() bool { return false }

// The mark makes a router's client look for a node that can relay its reports.
func TestIsolatedNodeMarksItsResponseToAReport(t *testing.T) {
	f := &fixture{t: t, router: New(Config{}, cutOffCluster{fakeCluster: newFake()}, slog.New(slog.DiscardHandler))}
	defer f.router.Close()
	if a := f.mustPost("/routing/report", sickReport, 200); a.header.Get("X-Kvcluster-Stale") == "" {
		t.Errorf("headers: %v", a.header)
	}
}

type cutOffCluster struct {
	*fakeCluster
}

func (cutOffCluster) Staleness() (Completeness, error) { return Completeness{Stale: true}, nil }

func TestOnlyValidReportsOfRoutersAreRelayed(t *testing.T) {
	c := &relayingCluster{fakeCluster: newFake()}
	f := &fixture{t: t, router: New(Config{Access: allRoles()}, c, slog.New(slog.DiscardHandler))}
	defer f.router.Close()
	for _, x := range []struct {
		role   auth.Role
		body   string
		status int
	}{
		{auth.Query, sickReport, 403},
		{auth.Register, `{"name":"p"}`, 400},
		{auth.Register, sickReport + strings.Repeat(" ", api.MaxReportBody), 413},
		{auth.Register, sickReport, 200},
	} {
		if a := f.do("POST", "/routing/report", "application/json", x.body, "Authorization", "Bearer "+testTokens[x.role]); a.status != x.status {
			t.Errorf("%v, %.40s: %d %s", x.role, x.body, a.status, a.body)
		}
	}
	if err := f.router.AcceptReport([]byte(`{"name":"q","number":1}`)); err != nil || len(c.relayed) != 1 || c.relayed[0] != sickReport {
		t.Errorf("%v; relayed %.100q", err, c.relayed)
	}
}

// BenchmarkReports has 2,000 busy ranks behind four routers, or behind none for comparison.
func BenchmarkReports(b *testing.B) {
	f := &fixture{t: b, router: benchRouter(b, 2000)}
	get := func(path string) func(*testing.B) {
		return func(b *testing.B) {
			for b.Loop() {
				f.get(path)
			}
		}
	}
	b.Run("status-without-routers", get("/status"))
	var rows []api.EngineReport
	for i := range 2000 {
		rows = append(rows, api.EngineReport{Instance: fmt.Sprint("engine-", i), Counts: api.Counts{
			Requests: 2, InFlight: 3, PromptTokens: 8000, PredictedTokens: 6000, ReportedPromptTokens: 8000, ReportedTokens: 6000, FirstTokens: []uint32{10: 2},
		}})
	}
	engines, _ := json.Marshal(rows)
	number := 0
	report := func() {
		number++
		f.mustPost("/routing/report", fmt.Sprintf(`{"name":"p%d","number":%d,"ranks":2000,"engines":%s}`, number%4, number, engines), 200)
	}
	for range 4 {
		report()
	}
	b.Run("accept", func(b *testing.B) {
		for b.Loop() {
			report()
		}
	})
	b.Run("routing", get("/routing"))
	b.Run("status", get("/status"))
}
