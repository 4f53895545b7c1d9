package loadbench

import (
	"bytes"
	"encoding/xml"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
	"github.com/kvcluster/kvcluster/router/api"
)

func TestSearch(t *testing.T) {
	for _, c := range []struct {
		name, raise       string
		capacity, ceiling float64
		stallEvery        int     // steps
		want              float64 // 0 = no load holds
		limit             string
	}{
		{"far above the given load", raiseBoth, 700, 1000, 0, 700, limitQueries},
		{"below it", raiseBoth, 0.3, 1000, 0, 0.3, limitQueries},
		{"with stalls", raiseQueries, 13, 1000, 3, 13, limitQueries},
		{"above the ceiling", raiseBoth, 50, 5, 2, 5, limitCeiling},
		{"just below the ceiling", raiseBoth, 4.9, 5, 0, 4.9, limitQueries},
		{"almost none", raiseBoth, 0.01, 1000, 0, 0, limitQueries},
		{"a fixed load that holds", raiseNone, 50, 1000, 0, 1, ""},
		{"one that fails", raiseNone, 0.9, 1000, 0, 0, limitQueries},
	} {
		r := &Result{Config: Config{Raise: c.raise, MaxFactor: c.ceiling, Window: 10 * time.Second}}
		r.search(func(factor float64, seconds int) *Step {
			step := &Step{Factor: factor, Seconds: float64(seconds)}
			switch {
			case factor > c.ceiling:
				t.Errorf("%s: played %v times the load", c.name, factor)
			case factor > c.capacity:
				step.Limit = &Limit{Kind: limitQueries}
			case c.stallEvery > 0 && len(r.Steps)%c.stallEvery == 0:
				step.Limit = &Limit{Kind: limitGenerator}
			}
			return step
		})
		if got := kindOf(r.Limit); got != c.limit {
			t.Errorf("%s: the limit is %q, want %q", c.name, got, c.limit)
		}
		if h := r.Held; (h == nil) != (c.want == 0) || h != nil && (h.Factor > c.want || h.Factor*driver.Resolution < c.want || h.Seconds != 10) {
			t.Errorf("%s: %#v held, want a factor of %v for the window", c.name, h, c.want)
		}
	}
}

func kindOf(l *Limit) string {
	if l == nil {
		return ""
	}
	return l.Kind
}

func TestGeneratorIsBlamedOnlyWithEvidence(t *testing.T) {
	r := &run{Result: &Result{Config: Config{Cores: 2, BlockSize: 16, OutputTokens: 16}}}
	step := &Step{Load: Load{Requests: 100, Queries: 1000}}
	for _, c := range []struct {
		sample driver.Sample
		thread float64
		want   string // "" = not the generator
	}{
		{driver.Sample{Batches: 200, FleetCores: 1.5}, 0.8, ""},
		{driver.Sample{Batches: 150}, 0, "only 75 % of the events"},
		{driver.Sample{Batches: 200, FleetCores: 1.9}, 0, "1.9 of its 2.0 cores"},
		{driver.Sample{Batches: 200, FleetCores: 1.1}, 0.95, "95 % busy"},
		{driver.Sample{Batches: 200, Stall: 100 * time.Millisecond, Demand: driver.Demand{Failed: 100}}, 0, "stalled for 100ms"},
		{driver.Sample{Batches: 200, Stall: 100 * time.Millisecond, Demand: driver.Demand{Failed: 500}}, 0, ""},
	} {
		c.sample.To = 1
		l := r.generatorLimit(step, driver.Timeline{c.sample}, c.thread)
		if (l == nil) != (c.want == "") || l != nil && !strings.Contains(l.Text, c.want) {
			t.Errorf("%+v: the limit is %+v, want %q", c.sample, l, c.want)
		}
	}
}

func TestLimitNamesTheCommonestSymptom(t *testing.T) {
	for demand, want := range map[driver.Demand]string{
		{Complete: 90, Marked: 2, Failed: 8}:   limitQueries,
		{Complete: 90, Marked: 8, Failed: 2}:   limitMarks,
		{Complete: 90, Unscored: 8, Failed: 2}: limitMarks,
	} {
		if l := describeQueries(driver.Timeline{{Demand: demand}}); l.Kind != want || !strings.HasPrefix(l.Text, "8.0 %") {
			t.Errorf("%+v: the limit is %+v, want %s", demand, l, want)
		}
	}
}

func TestLimitNamesNoPassword(t *testing.T) {
	sample := driver.Sample{Demand: driver.Demand{Failed: 1}}
	sample.Example = "n2: no node answers at http://user:se@cret@10.0.0.2:8090: connection refused"
	if l := describeQueries(driver.Timeline{sample}); !strings.Contains(l.Text, "at http://10.0.0.2:8090: connection refused") {
		t.Errorf("the limit is %q", l.Text)
	}
}

func TestOnlyALostConnectionMakesAWorkerAbandoned(t *testing.T) {
	for _, c := range []struct {
		status, lastError string
		alive             bool
	}{
		{"active", "", true},
		{"paused", "an earlier error", true},
		{"pending", "", true}, // it is being assigned, or its ingest node does not report
		{"pending", "the publisher is gone", false},
	} {
		w := api.Worker{Listeners: map[string]api.Listener{"0": {Status: c.status, LastError: c.lastError}}}
		if mayBeAlive(w) != c.alive {
			t.Errorf("%+v: got the opposite", c)
		}
	}
}

func TestNodeNamesStayText(t *testing.T) {
	const name = "<n1>\x1b[2J"
	phase := driver.Timeline{{To: 1, Demand: driver.Demand{Complete: 20}, Nodes: []driver.NodeSample{{Name: name, Load: &api.NodeLoad{}}}}}
	step := &Step{Factor: 1, Load: Load{Queries: 20}}
	step.describe(phase, 1)
	r := &Result{Nodes: []string{name}, Steps: []*Step{step}, Held: step, timeline: phase}
	var out strings.Builder
	if err := r.Print(&out); err != nil || strings.Contains(out.String(), "\x1b") {
		t.Errorf("printed %q, %v", &out, err)
	}
	for chart := xml.NewDecoder(bytes.NewReader(r.Chart())); ; {
		if _, err := chart.Token(); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

func TestNodesAreSizedAfterAGeneratorLimit(t *testing.T) {
	load := &api.NodeLoad{CPU: 0.075, Cores: 16, MemoryNeeded: 3 << 29, MemoryBudget: 8 << 30}
	r := &Result{Nodes: []string{"n1", "n2"}, Config: Config{Raise: raiseBoth, MaxFactor: 10, Window: 10 * time.Second}}
	r.search(func(factor float64, seconds int) *Step {
		step := &Step{Factor: factor, Load: Load{Requests: 1000 * factor, Queries: 100}, Limit: &Limit{Kind: limitGenerator}}
		sample := driver.Sample{To: float64(seconds), Batches: int(870*factor) * seconds, Nodes: []driver.NodeSample{{Name: "n1", Load: load}}}
		step.describe(driver.Timeline{sample}, 1)
		return step
	})
	var out strings.Builder
	if err := r.Print(&out); err != nil || r.Steps[len(r.Steps)-1].Seconds != 10 {
		t.Errorf("%v, or the last step is too short for the nodes' reports", err)
	}
	for _, want := range []string{"no load", "at the 870 requests/s", "n1: 1.20 of 16 cores", "1.50 of 8.00 GiB", "n2: no report"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, &out)
		}
	}
}

func TestProgressClaimsOnlyWhatHappened(t *testing.T) {
	stalled := &Step{Load: Load{Queries: 100}, Limit: &Limit{Kind: limitGenerator}}
	stalled.describe(driver.Timeline{{To: 3, Demand: driver.Demand{Complete: 3}}}, 1)
	for got, want := range map[string]string{
		stalled.String():                   ": 1.0 % complete",
		playingStage(stalled.Load, 4.2, 3): ": 3 of 3 s",
		removalStage(false):                "removing the workers",
		removalStage(true):                 "a second interrupt would leave them registered",
	} {
		if !strings.HasSuffix(got, want) {
			t.Errorf("%q does not end with %q", got, want)
		}
	}
}
