package live

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/kvcluster/kvcluster/router/api"
	"github.com/kvcluster/kvcluster/router/client"
)

// largeRouting fetches 20 routers and 2,000 engines, of which the sick and the busiest come last.
func largeRouting(t *testing.T) *api.Routing {
	traffic := api.Traffic{Requests: 1200, InFlight: 3, PromptTokens: 100, PredictedTokens: 81, ReportedPromptTokens: 50, ReportedTokens: 39, FirstTokenP50Ms: 45.2}
	r := api.Routing{RoutingSummary: api.RoutingSummary{WindowSeconds: 60, Total: traffic, Ranks: 2000, RanksOut: 1}}
	for i := range 20 {
		r.Routers = append(r.Routers, api.Router{Name: fmt.Sprint("proxy-", i, ":8080"), Kind: "proxy", Vanished: i == 19, Traffic: traffic})
	}
	for i := range 2000 {
		r.Engines = append(r.Engines, api.RoutedEngine{Instance: fmt.Sprint("e", i), Traffic: traffic})
	}
	r.Routers[0].Name = "\x1b[2J"
	r.Engines[1998].InFlight, r.Engines[1998].Unindexed, r.Engines[1998].Instance = 9, true, strings.Repeat("long", 100)
	r.Engines[1999] = api.RoutedEngine{Instance: "sick\x1b", Out: "probe", OutDetail: "two\nlines\x1b"}
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = json.NewEncoder(w).Encode(r) }))
	defer node.Close()
	c, err := client.NewWithOptions(node.URL, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	sorted, err := Routing(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	return sorted
}

func wantInOrder(t *testing.T, text string, parts ...string) {
	t.Helper()
	if strings.Contains(text, "\x1b") {
		t.Errorf("a control character in %.3000q", text)
	}
	rest, found := strings.Join(strings.Fields(text), " "), false
	for _, part := range parts {
		if _, rest, found = strings.Cut(rest, part); !found {
			t.Fatalf("no %q at its place in\n%.3000s", part, text)
		}
	}
}

func TestRoutingOfALargeFleetFitsTheScreen(t *testing.T) {
	prev, now := snapshots()
	now.Routing = largeRouting(t)
	for _, rows := range []int{23, 40, 50} {
		text, err := page("x", prev, now, rows, 0, nil)
		if err != nil || strings.Count(text, "\n") > rows {
			t.Fatalf("%d rows: %v\n%s", rows, err, text)
		}
		wantInOrder(t, text, "ranks out 1 of 2000", "predicted 81% reported 78% TTFT 45ms", "WORKER", "look at me")
		if rows >= 40 {
			wantInOrder(t, text, "proxy-19:8080", "VANISHED", "and 16 more")
			wantInOrder(t, text, `"sick\x1b" 0 0 0 0 - - - OUT probe`, "long 0 1.2k 0 9 81% 78% 45ms no scores", "e0", "more: kvcluster workers")
		}
		if rows == 50 {
			wantInOrder(t, text, "ENGINE", "WORKER", "look at me")
		}
		for line := range strings.Lines(text) {
			if utf8.RuneCountInString(line) > 120 {
				t.Errorf("too wide: %s", line)
			}
		}
	}
}

// The demo's footer has a command to paste, which the routing lines must not push off a small screen.
func TestRoutingYieldsToTheFooter(t *testing.T) {
	prev, now := snapshots()
	footer := func(lines int) string { return strings.Repeat("footer\n", lines) }
	want, _ := page("x", prev, now, 23, 0, footer)
	now.Routing = largeRouting(t)
	if got, err := page("x", prev, now, 23, 0, footer); got != want || err != nil {
		t.Errorf("error %v, screen:\n%s\nwant:\n%s", err, got, want)
	}
	large, _ := page("x", prev, now, 60, 0, footer)
	wantInOrder(t, large, "ranks out 1 of 2000", "footer")
}

func TestRoutingTablesAndLine(t *testing.T) {
	prev, now := snapshots()
	now.Routing = largeRouting(t)
	var b strings.Builder
	if err := errors.Join(Line(&b, prev, now), RoutingTables(&b, now.Routing)); err != nil {
		t.Fatal(err)
	}
	wantInOrder(t, b.String(), "routers=19/20 ranks_out=1/2000 requests/s=20.0 load=3 predicted=81% reported=78% ttft=45ms", "proxy-18", `OUT probe: two\nlines\x1b`, "e1997")
}

func TestClientsOfAllRoutersAreSummed(t *testing.T) {
	var text strings.Builder
	router := api.Router{Clients: api.Clients{Failed: 1, Rejected: 2, Routed: 8, Unscored: 2, RoutingMicros: 20_000}}
	routingLines(&text, &api.Routing{RoutingSummary: api.RoutingSummary{Routers: []api.Router{router, {}, router}}})
	if !strings.Contains(text.String(), "failed 2   rejected 4   unscored 25%   routing delay 2.5 ms") {
		t.Error(text.String())
	}
}

func TestDeploymentsShowWhoServes(t *testing.T) {
	serving := api.DeploymentRole{Role: "serving", StartedAsShadow: true}
	queried := serving
	queried.LastServedAgeMs = new(uint64(61_500))
	now := &Snapshot{
		Routing: &api.Routing{RoutingSummary: api.RoutingSummary{Routers: []api.Router{{Name: "a", Kind: api.KindDynamo}}}},
		Deployments: []api.Deployment{
			{
				DeploymentState: api.DeploymentState{Name: "mail", ServedBy: api.ServedByKVCluster, Fallback: api.FallbackAlive},
				QueryServers:    []api.QueryServer{{Name: "a", DeploymentRole: queried}, {Name: "b", DeploymentRole: serving}},
			},
			{DeploymentState: api.DeploymentState{Name: "shop\x1b", ServedBy: api.ServedByNone, Failure: "stopped"}},
		},
	}
	var b strings.Builder
	if err := Table(&b, "", nil, now, 0); err != nil {
		t.Fatal(err)
	}
	words := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{"none - none - FAILING mail kvcluster alive 2 serving 1m1s ago, - no known fault", "serving (--shadow)"} {
		if !strings.Contains(words, want) || strings.Contains(words, "\x1b") {
			t.Errorf("want %q in:\n%s", want, &b)
		}
	}
}

func TestBestRateIsNeverBelowTheReportedOne(t *testing.T) {
	for want, reported := range map[string]uint64{"36%": 30, "36% to 39%": 39} {
		if got := best(api.Traffic{PromptTokens: 1000, BestTokens: 360, ReportedPromptTokens: 100, ReportedTokens: reported}); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
