package main

import (
	"bytes"
	"encoding/xml"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench/driver"
)

func cleanTimeline() (t driver.Timeline) {
	for i := range 80 {
		t = append(t, driver.Sample{From: float64(i), To: float64(i + 1), Scores: driver.Scores{Exact: 40}, Mbit: 100, IntendedMbit: 100, Nodes: make([]driver.NodeSample, 2)})
	}
	return t
}

func TestEachCheckRejectsItsDefect(t *testing.T) {
	const stall = 60 * time.Millisecond
	for i, c := range []struct {
		want   string
		change func(driver.Timeline)
	}{
		{"", func(t driver.Timeline) { t[59].WrongMarked = 40 }},
		{"", func(t driver.Timeline) { t[70].ExactMarked, t[70].Stall = 2, stall }},
		{"recovery", func(t driver.Timeline) { t[70].ExactMarked, t[70].Stall = 20, stall }},
		{"recovery", func(t driver.Timeline) { t[60].ExactMarked = 1 }},
		{"recovery", func(t driver.Timeline) { t[79].Exact = 0 }},
		{"marks", func(t driver.Timeline) { t[3].WrongUnmarked, t[3].Stall = 1, stall }},
		{"cleared", func(t driver.Timeline) { t[3].Cleared = 1 }},
		{"deaths", func(t driver.Timeline) { t[3].Nodes[1].Accused = true }},
		{"quarantine", func(t driver.Timeline) { t[3].Nodes[1].Quarantined = true }},
		{"replays", func(t driver.Timeline) { t[79].Replays.Bytes, t[79].Replays.MissedBytes = 20, 10 }},
		{"memory", func(t driver.Timeline) { t[3].Nodes[1].PeakMiB = 800 }},
		{"machine", func(t driver.Timeline) { t[3].IntendedMbit = 1000 }},
	} {
		r := result{Timeline: cleanTimeline()}
		c.change(r.Timeline)
		r.checkRecovery(rows["join-nic"], "join", r.Timeline)
		r.checkTimeline(rows["join-nic"], 0, 1e6)
		if got := strings.ReplaceAll(r.Failures(), " ", ""); got != c.want {
			t.Errorf("case %d should fail %q:%v", i, c.want, &r)
		}
	}
}

func TestRestChecksRejectTheirDefects(t *testing.T) {
	for _, c := range []struct {
		marked, at, movesUntil int
		want                   string
	}{{40, 59, 180, ""}, {40, 60, 10, ""}, {200, 60, 10, "exact"}, {200, 59, 181, "rest"}} {
		var phase driver.Timeline
		for i := range 190 {
			phase = append(phase, driver.Sample{From: float64(i), To: float64(i + 1), Scores: driver.Scores{Exact: 40}})
		}
		phase[c.at].ExactMarked = c.marked
		var r result
		r.checkRest("join", phase, phase[:c.movesUntil])
		if got := strings.ReplaceAll(r.Failures(), " ", ""); got != c.want {
			t.Errorf("%+v:%v", c, &r)
		}
	}
}

func TestWatchOutlastsMarksWithinABound(t *testing.T) {
	const watch = 40
	for _, c := range []struct{ markedUntil, want int }{{10, watch}, {watch + 1, watch + 1 + steadySeconds}, {80, watch + maxSlowSeconds}} {
		phase := cleanTimeline()
		for i := range c.markedUntil {
			phase[i].WrongMarked = 1
		}
		got := 0
		for got < len(phase) && !watchEnds(phase[:got], watch) {
			got++
		}
		if got != c.want {
			t.Errorf("with marks for %d s, the watch ends after %d s, want %d", c.markedUntil, got, c.want)
		}
	}
}

func TestBalanceFollowsEventsNotStreams(t *testing.T) {
	weights := []int{3, 1, 1, 1}
	if loads, even := eventLoads([]int{0, 0, 1, 1}, weights, 2); even {
		t.Errorf("%v is even", loads)
	}
	if loads, even := eventLoads([]int{0, 1, 1, 1}, weights, 2); !even {
		t.Errorf("%v is uneven", loads)
	}
}

func TestChartsAreWellFormed(t *testing.T) {
	for _, chart := range [][]byte{cleanTimeline().Chart(`<"a">`), scaleChart([]capacity{{Limit: "<", Nodes: 1, Mbit: 30}, {Nodes: 8, Mbit: 170}})} {
		if err := xml.Unmarshal(chart, new(struct{})); err != nil || bytes.Contains(chart, []byte("NaN")) {
			t.Errorf("%v:\n%s", err, chart)
		}
	}
}

func TestInvalidFlagsAreNamed(t *testing.T) {
	for _, line := range []string{"check -rows x", "check -workers 64,64", "check -mbit NaN", "scale -page-size 3", "scale -card 0"} {
		args := strings.Fields(line)
		if err := run(args); err == nil || !strings.Contains(err.Error(), args[1]) {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestOnlyTheImpairedNodeMustBeQuarantined(t *testing.T) {
	for i, quarantined := range []map[int]bool{{1: true}, {}, {0: true}, {0: true, 1: true}} {
		r := result{Timeline: cleanTimeline(), impaired: []int{1}}
		r.checkQuarantines(quarantined)
		if passed := r.Failures() == ""; passed != (i == 0) {
			t.Errorf("with %v:%v", quarantined, &r)
		}
	}
}

func TestSpreadRejectsABusyNodeAndAFailedQuery(t *testing.T) {
	for _, c := range []struct {
		cores  float64
		failed int
		want   string
	}{{1.6, 0, ""}, {1.7, 0, "spread"}, {1, 1, "queries"}} {
		phase := cleanTimeline()[:1]
		phase[0].Nodes = []driver.NodeSample{{Cores: 1}, {Cores: c.cores}}
		phase[0].Failed = c.failed
		var r result
		r.checkSpread(phase, 2)
		r.checkNoFailure(phase)
		if got := strings.ReplaceAll(r.Failures(), " ", ""); got != c.want {
			t.Errorf("%+v:%v", c, &r)
		}
	}
}

func TestEachCaseReportsItsMedianRun(t *testing.T) {
	var runs []capacity
	for _, mbit := range []float64{30, 50, 40} {
		runs = append(runs, capacity{Limit: "nic", Nodes: 8, Mbit: 5 * mbit}, capacity{Limit: "nic", Nodes: 1, Mbit: mbit})
	}
	want := capacity{Limit: "nic", Nodes: 8, Mbit: 200, LowestMbit: 150, HighestMbit: 250}
	if sizes := medians(runs); len(sizes) != 2 || sizes[1] != want {
		t.Errorf("got %+v", sizes)
	}
}
