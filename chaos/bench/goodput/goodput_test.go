package goodput

import (
	"bytes"
	"encoding/xml"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func run(t *testing.T, workload string, requests int, streamed float64, cfg Config, edits ...func(*Workload)) Report {
	t.Helper()
	w, err := LoadWorkload(workload, t.TempDir(), requests)
	if err != nil {
		t.Fatal(err)
	}
	w.Streamed = streamed
	for _, edit := range edits {
		edit(&w)
	}
	if cfg.Seeds == nil {
		cfg.Seeds = []uint64{7}
	}
	cfg.Workloads, cfg.Scales, cfg.Targets = []Workload{w}, []float64{1}, Targets{time.Second, 4}
	cfg.Parallel, cfg.Log = 1, slog.New(slog.DiscardHandler)
	r, err := Run(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// These are the workloads on which fixed weights lose.
func TestPolicyMeetsItsTargets(t *testing.T) {
	testtier.System.Require(t)
	for _, c := range []struct {
		workload string
		requests int
		rival    Policy
		gain     float64 // over fixed weights; on one-small the gain is in the tail
	}{{"two-speeds", 1000, LMetric, 1.1}, {"few-slots", 2000, LeastRequests, 1.1}, {"one-small", 2000, LeastRequests, 1}} {
		r := run(t, c.workload, c.requests, 1, Config{Policies: []Policy{Kvcluster, Previous, c.rival}, Replicas: []int{4}})
		if err := r.Check(); err != nil {
			t.Error(err)
		}
		if ours, previous := r[0].find(Kvcluster, 4).goodput(), r[0].find(Previous, 4).goodput(); ours < c.gain*previous {
			t.Errorf("%s: goodput %.2f, and %.2f with fixed weights", c.workload, ours, previous)
		}
	}
}

func TestUnstreamedTrafficMatchesLeastRequests(t *testing.T) {
	for _, workload := range []string{"few-slots", "one-small"} {
		for _, streamed := range []float64{0, 0.5} {
			r := run(t, workload, 0, streamed, Config{Policies: []Policy{Kvcluster, LeastRequests}, Replicas: []int{1, 4}})
			if err := r.Check(); err != nil {
				t.Errorf("share %g streamed: %v", streamed, err)
			}
		}
	}
}

func TestSilentHostTierKeepsItsHits(t *testing.T) {
	testtier.Long.Require(t)
	cfg := Config{Policies: []Policy{Kvcluster, Exact, Affinity}, Replicas: []int{4}}
	c := run(t, "silent-coding", 1600, 1, cfg, func(w *Workload) { w.Fleet = w.Fleet[:4] })[0]
	for _, rival := range []*Result{c.find(Exact, 4), c.find(Affinity, 0)} { // Exact has only the scores
		if ours := c.find(Kvcluster, 4).goodput(); ours < rival.goodput() {
			t.Errorf("goodput %.3f, and %.3f with %s", ours, rival.goodput(), rival.Policy)
		}
	}
}

// Engines that do not load are presumed to, like the others.
func TestPoolCreditPaysAndAWrongOneDoesNoHarm(t *testing.T) {
	testtier.System.Require(t)
	for loading, gain := range map[int]float64{4: 1.02, 0: minVariantRatio} {
		cfg := Config{Policies: []Policy{Kvcluster, NoPool}, Replicas: []int{1}}
		if loading == 0 { // one seed's ratio varies by 3 %, which is more than the margin
			cfg.Seeds = []uint64{7, 8, 9}
		}
		c := run(t, "pool-coding", 3000, 1, cfg, func(w *Workload) {
			w.Fleet = w.Fleet[:4]
			for i := loading; i < len(w.Fleet); i++ {
				w.Fleet[i].PoolLoad = 0
			}
		})[0]
		if ours, without := c.find(Kvcluster, 1).goodput(), c.find(NoPool, 1).goodput(); ours < gain*without {
			t.Errorf("%d engines load: goodput %.3f, and %.3f without the credit", loading, ours, without)
		}
	}
}

func TestPullsPayWhereAPrefixMustMove(t *testing.T) {
	testtier.System.Require(t)
	for _, workload := range []string{"hot-documents", "shrinking"} {
		// Without pulls, one seed's goodput can double after a small change in the order of requests.
		cfg := Config{Policies: []Policy{Kvcluster, NoPulls}, Replicas: []int{1}, Seeds: []uint64{7, 8, 9}}
		c := run(t, workload, 2000, 1, cfg)[0]
		if ours, without := c.find(Kvcluster, 1).goodput(), c.find(NoPulls, 1).goodput(); ours < minPullGain*without {
			t.Errorf("%s: goodput %.3f, and %.3f without pulls", workload, ours, without)
		}
	}
}

func TestEveryRivalFollowsAResizedFleet(t *testing.T) {
	testtier.System.Require(t)
	policies := []Policy{LeastRequests, Affinity, SMG, LLMD, Dynamo, LMetric, SMGQueue, LLMDQueue, DynamoQueue, LLMDAgents, DynamoAgents}
	for _, workload := range []string{"growing", "shrinking"} {
		c := run(t, workload, 1500, 1, Config{Policies: policies, Replicas: []int{1}})[0]
		for _, p := range policies {
			if c.find(p, 0).goodput() <= 0 {
				t.Errorf("%s: %s has no goodput", workload, p)
			}
		}
	}
}

func TestReportIsRepeatableAndComplete(t *testing.T) {
	testtier.System.Require(t)
	cfg := Config{Policies: []Policy{Kvcluster, SMG, LLMD, Dynamo}, Replicas: []int{2}, Curves: true}
	twoEngines := func(w *Workload) { w.Fleet = w.Fleet[:2] }
	r := run(t, "coding", 1600, 1, cfg, twoEngines)
	if again := run(t, "coding", 1600, 1, cfg, twoEngines); !reflect.DeepEqual(r, again) {
		t.Errorf("two runs differ:\n%+v\n%+v", r, again)
	}
	r[0].Workload = "a<b"
	var table, chart bytes.Buffer
	if err := r.Print(&table); err != nil || !strings.Contains(table.String(), "a<b (generated)") || !strings.Contains(table.String(), "formulas, not programs") {
		t.Errorf("table, error %v:\n%s", err, &table)
	}
	var svg struct {
		Lines []struct{} `xml:"polyline"`
	}
	if err := r.WriteSVG(&chart); err != nil {
		t.Fatal(err)
	}
	if err := xml.Unmarshal(chart.Bytes(), &svg); err != nil || len(svg.Lines) != len(cfg.Policies) {
		t.Errorf("%d lines, error %v", len(svg.Lines), err)
	}
}

func TestSearchFindsTheCrossing(t *testing.T) {
	for _, want := range []float64{0.02, 9.9, 10, 10.3, 700} {
		got, _ := search(10, 3, func(load float64) float64 { return 1 - 0.1*load/want })
		if math.Abs(got/want-1) > 0.001 {
			t.Errorf("got %g, want %g", got, want)
		}
	}
	never, _ := search(10, 0, func(float64) float64 { return 0 })
	always, _ := search(10, 0, func(float64) float64 { return 1 })
	if never != 0 || always < 20_000 {
		t.Errorf("%g if no load passes, and %g if all do", never, always)
	}
}

func TestCheckNamesEachMissedTarget(t *testing.T) {
	report := func(goodput, light, tail float64) Report {
		return Report{{Workload: tailWorkload, Scale: 1, Results: []Result{
			{Policy: Kvcluster, Replicas: 4, Goodputs: []float64{goodput}, Light: &Point{P50: light}, Busy: &Point{P99: tail}},
			{Policy: Previous, Replicas: 4, Goodputs: []float64{50}, Light: &Point{P50: 1}, Busy: &Point{P99: 30}},
			{Policy: SMG, Goodputs: []float64{90, 110}},
		}}}
	}
	if err := report(95, 1.05, 10).Check(); err != nil {
		t.Errorf("at the limits: %v", err)
	}
	err := report(94, 1.06, 10.1).Check()
	for _, want := range []string{"0.94 times that of smg", "1.060 s", "10.1 s"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is missing in: %v", want, err)
		}
	}
}

func TestInvalidTracesAreRefused(t *testing.T) {
	dir := t.TempDir()
	for _, c := range [][4]string{
		{"coding", "coding_sessions.jsonl", `{"shared":1,"turns":[[0,1,0,0]]}`, "session 1: expected"},
		{"coding", "coding_sessions.jsonl", "", "session 1: EOF"},
		{"synthetic", "synthetic_trace.jsonl", `{"timestamp":0,"input_length":5,"hash_ids":[1]}`, "has 1 requests"},
	} {
		if err := os.WriteFile(filepath.Join(dir, c[1]), []byte(c[2]), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := LoadWorkload(c[0], dir, 0); err == nil || !strings.Contains(err.Error(), c[3]) {
			t.Errorf("%q: %v", c[2], err)
		}
	}
}

func TestParseFleet(t *testing.T) {
	fleet, err := ParseFleet([]string{"2:sparse", "1:dense,prefill=1000,decode=50,slots=8,memory=5000"})
	if err != nil || len(fleet) != 3 || fleet[2].Token != 0.001 || fleet[2].Pass != 0.02 || fleet[2].Slots != 8 || fleet[2].KVTokens != 5000 {
		t.Errorf("%+v, error %v", fleet, err)
	}
	for _, text := range []string{"", "dense", "0:dense", "2001:dense", "1:big", "1:dense,", "1:dense,slots=0", "1:dense,decode=NaN", "1:dense,color=1", "1:dense,load=-1", "1:dense,load=NaN"} {
		if _, err := ParseFleet([]string{text}); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}

func FuzzParseFleet(f *testing.F) {
	f.Add("2:dense,prefill=1e3,context=2e7,batch=512")
	f.Fuzz(func(t *testing.T, text string) {
		if fleet, err := ParseFleet([]string{text}); err == nil && (len(fleet) > maxEngines || fleet[0].Validate() != nil) {
			t.Errorf("%d engines like %+v", len(fleet), fleet[0])
		}
	})
}

func TestGoodputWithSpeculationAndNoise(t *testing.T) {
	w, err := LoadWorkload("few-slots", "", 1500)
	if err != nil {
		t.Fatal(err)
	}
	for i := range w.Fleet {
		w.Fleet[i].Drafts, w.Fleet[i].Noise = 3*(i%2), 0.3
	}
	r, err := Run(t.Context(), Config{
		Workloads: []Workload{w}, Policies: []Policy{Kvcluster, LeastRequests, LMetric}, Replicas: []int{1}, Scales: []float64{1}, Seeds: []uint64{7},
		Targets: Targets{time.Second, 4}, Parallel: 1, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil || r.Check() != nil {
		t.Error(err, r.Check())
	}
}
