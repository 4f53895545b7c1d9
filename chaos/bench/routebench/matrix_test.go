package routebench

import (
	"bytes"
	"encoding/xml"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/mockfleet"
	"github.com/kvcluster/kvcluster/chaos/mock/mockengine"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func smallConfig() Config {
	return Config{Trace: agents(40), Engines: 4, Capacity: 8192, Log: slog.New(slog.DiscardHandler)}
}

// Policies that are replayed without HTTP are compared with routers that get text.
func TestEveryWireGivesTheSameResult(t *testing.T) {
	testtier.Long.Require(t)
	var results [text + 1]Result
	for w := range results {
		results[w].Policy = RoundRobin
		if err := replay(t.Context(), &replayer{cfg: smallConfig(), result: &results[w], setup: Restart, wire: wire(w)}); err != nil {
			t.Fatal(err)
		}
		slices.Sort(results[w].FirstToken)
		got, want := results[w], results[direct]
		if got.Reused == 0 || got.Reused != want.Reused || !slices.Equal(got.FirstToken, want.FirstToken) {
			t.Errorf("wire %d reused %d tokens with first tokens at %v; direct %d at %v", w, got.Reused, got.FirstToken, want.Reused, want.FirstToken)
		}
	}
}

func TestClientsWaitOnlyForTheirOwnTokenizing(t *testing.T) {
	testtier.Long.Require(t)
	tr, turnEnds := asChats(Traffic{Chats: 1, Later: 1, Tokens: 200, TurnTokens: 100}.trace())
	r := &replayer{cfg: Config{Trace: tr}, wire: text, turnEnds: turnEnds}
	_, first := r.requestBody(0, 1)
	_, second := r.requestBody(1, 1)
	if !bytes.HasPrefix(second, bytes.TrimSuffix(first, []byte("]}"))) {
		t.Errorf("the second turn does not extend the first:\n%s\n%s", first, second)
	}
	r.tokenizing.expect(second)
	for i, call := range [][]byte{first, second} {
		r.tokenizing.watch(http.NotFoundHandler()).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/tokenize", bytes.NewReader(call)))
		if got := r.tokenizing.awaited(); got != (i == 1) {
			t.Errorf("after tokenizing turn %d, awaited is %v", i+1, got)
		}
	}
}

func TestPacedEnginesSendEveryEvent(t *testing.T) {
	testtier.Long.Require(t)
	fleet, err := mockfleet.Start(1, mockengine.Config{Model: model}, Traffic{Events: 3}.front, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer fleet.Close()
	res, err := http.Post(fleet.URLs[0]+chatPath, "", strings.NewReader(`{"stream":true,"messages":[{"role":"user","content":"a"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if body, err := io.ReadAll(res.Body); err != nil || bytes.Count(body, []byte("data: {")) != 5 {
		t.Errorf("error %v, body %s", err, body)
	}
}

func TestReplayKeepsToItsSpeed(t *testing.T) {
	testtier.Long.Require(t)
	result := Result{Policy: RoundRobin}
	if err := replay(t.Context(), &replayer{cfg: smallConfig(), result: &result, setup: One, wire: text, speed: 50}); err != nil {
		t.Fatal(err)
	}
	if result.Speed <= 0 || result.Speed > 50 {
		t.Errorf("speed %.1f, want at most 50", result.Speed)
	}
}

func TestHigherLoadSlowsTheEnginesAndRepeatsArePooled(t *testing.T) {
	testtier.Long.Require(t)
	cfg := smallConfig()
	m := Matrix{Setups: []Setup{One}, Policies: []Policy{TrueCaches}, Speeds: []float64{0}, Repeats: 2, Parallel: 1, Engines: 2, Capacity: 65536, Log: cfg.Log}
	for _, load := range []float64{0.1, 0.6} {
		w, err := Workload{"agents", cfg.Trace}.AtLoad(load, m.Engines)
		if err != nil {
			t.Fatal(err)
		}
		m.Workloads = append(m.Workloads, w)
	}
	c, err := Compare(t.Context(), m)
	if err != nil || len(c) != 2 {
		t.Fatalf("%d rows, error %v", len(c), err)
	}
	if light, busy := c[0], c[1]; busy.Workload != "agents at 60% load" || len(busy.FirstToken) != 80 || busy.Decoding < light.Decoding*5/4 {
		t.Errorf("%s: %d samples, decoding for %v against %v at light load", busy.Workload, len(busy.FirstToken), busy.Decoding, light.Decoding)
	}
	repeats := []Result{row(0, SMG, 30, 0).Result, row(0, SMG, 10, 0).Result, row(0, SMG, 20, 0).Result}
	if got := pool(repeats).firstTokenSpread(50); got != "20 ms (10 to 30)" {
		t.Errorf("spread %q", got)
	}
}

func row(speed float64, policy Policy, medianMs int, reused int) Row {
	return Row{"a<b", Four, speed, Result{
		Policy: policy, Prompt: 1000, Reused: reused, FirstToken: []time.Duration{time.Duration(medianMs) * time.Millisecond},
		Requests: []int{1}, Computed: []int{1}, Speed: speed,
	}}
}

func TestComparisonChecksEachSpeedAgainstItsBestRival(t *testing.T) {
	c := Comparison{row(10, RoundRobin, 50, 0), row(10, Proxy, 105, 300), row(10, Envoy, 90, 310), row(10, SMG, 200, 0), row(10, VLLMKV, 100, 0)}
	if err := c.Check(); err != nil {
		t.Errorf("at both limits: %v", err)
	}
	c = append(c, row(2, Proxy, 105, 300), row(2, Envoy, 90, 289), row(2, SMG, 99, 50))
	if err := c.Check(); err == nil || !strings.Contains(err.Error(), "105 ms with proxy and 99 ms with smg") || !strings.Contains(err.Error(), "28.9% with envoy") {
		t.Errorf("past both limits: %v", err)
	}
	var table, chart bytes.Buffer
	if err := c.Print(&table); err != nil || !strings.Contains(table.String(), "smg: from 10.0x to 2.0x speed, reuse changes by +5.0 points and the median by -50.5%") {
		t.Errorf("table, error %v:\n%s", err, &table)
	}
	var svg struct {
		Bars []struct {
			Width string `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := c.WriteSVG(&chart); err != nil {
		t.Fatal(err)
	}
	if err := xml.Unmarshal(chart.Bytes(), &svg); err != nil || len(svg.Bars) != 1+5 || svg.Bars[4].Width != "125.0" || svg.Bars[5].Width != "62.5" {
		t.Errorf("background and bars of the first speed: %v, error %v", svg.Bars, err)
	}
}
