package bench_test

import (
	"encoding/json"
	"errors"
	"math"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/pacedfleet"
	"github.com/kvcluster/kvcluster/chaos/bench/realtimebench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/bench/scalebench"
	"github.com/kvcluster/kvcluster/chaos/internal/slowclock"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

func TestRealtimeInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := []string{buildCommand(t)}
	for row, baseline := range map[string][]string{"one": bin, "page1": nil, "idle": nil, "proxy": nil, "picker": nil} {
		t.Run(row, func(t *testing.T) {
			t.Parallel()
			r, err := realtimebench.Measure(t.Context(), compare.Config{Ours: bin, Baseline: baseline, Only: []string{row}, Repeat: 1, Quick: true})
			if err != nil {
				t.Fatal(err)
			}
			rows := realtimebench.Rows(map[bool]string{true: compare.ArmRelease}[baseline != nil])
			want := rows[slices.IndexFunc(rows, func(r compare.Row) bool { return r.Name == row })].Measures
			got := r.Rows[0].Measures
			if _, err := json.Marshal(r); err != nil || len(got) != len(want) || slices.ContainsFunc(got, func(m report.MeasureReport) bool { return len(m.Runs) != 1 }) {
				t.Errorf("measures %+v, want %d: %v", got, len(want), err)
			}
		})
	}
}

func TestScaleInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := scalebench.Config{Slowed: filepath.Join(t.TempDir(), "slowed"), Slow: 8, StartSlow: 1, Nodes: []int{1, 4}, Warm: time.Second}
	c.Config = compare.Config{Ours: []string{buildCommand(t)}, Only: []string{"coding", "documents", "own", "check"}, Repeat: 2, Quick: true}
	c.Queries = 400
	c.Window = time.Second
	if err := slowclock.Build(t.Context(), "../..", "./cmd/kvcluster", c.Slowed); err != nil {
		t.Fatal(err)
	}
	r, err := scalebench.Measure(t.Context(), c)
	if err != nil || len(r.Rows) != len(c.Only) {
		t.Fatalf("%+v: %v", r, err)
	}
	for _, row := range r.Rows {
		keys := []string{"slowed1.cores", "slowed4.busiest", "slowed4.factor", "slowed4.rpcs", "slowed4.memory"}
		if row.Name == "check" {
			keys = []string{"slowed1.error", "slowed3.error", "real3.cores"}
		}
		for _, key := range keys {
			if got := row.Figures[key].Median; got <= 0 {
				t.Errorf("%s: %s is %v", row.Name, key, got)
			}
		}
	}
}

func TestReferenceLoadsInTheirShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := compare.Config{Ours: []string{buildCommand(t)}, Only: []string{"reference16", "reference16-router", "reference1", "reference1-router"}, Repeat: 1, Quick: true}
	r, err := realtimebench.Measure(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	for i, queries := range []float64{1944, 1944, 780, 780} {
		figure := func(key string) float64 { return r.Rows[i].Figures["kvcluster."+key].Median }
		if want := queries * figure("share") / 100; math.Abs(figure("queries")-want) > want/20 {
			t.Errorf("%s: %v queries per second, want %v", r.Rows[i].Name, figure("queries"), want)
		}
		if figure("lag50") <= 0 || figure("mixed") <= 0 || figure("whole") < figure("mixed") {
			t.Errorf("%s: %v", r.Rows[i].Name, r.Rows[i].Figures)
		}
	}
}

func TestPacedClusterInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := compare.Config{Ours: []string{buildCommand(t)}, Quick: true}
	err := bench.Run(t.Context(), func(s *bench.Scenario) {
		r := realtimebench.NewRun(c.StartPaced(s, compare.ArmOne, c.Pinned(compare.ArmOne), 3, c.Fleet()), 40, 20, 500*time.Millisecond)
		r.Measure(false)
		r.Verify()
		if f := r.Figures; !(0 < f["busiest"] && f["busiest"] < f["cores"] && 0 < f["lag50"] && f["lag50"] <= f["lag99"]) {
			t.Errorf("figures: %v", f)
		}

		wrong := r.Newest(0)
		wrong.Cached -= pacedfleet.BlockSize
		if err := r.Check(0, wrong); !errors.Is(err, bench.ErrWrongAnswers) {
			t.Errorf("a score that is one block off: %v", err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestServedArmsInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := compare.Config{Ours: []string{buildCommand(t)}, Harness: buildHarness(t), Arms: []string{compare.ArmOne, compare.ArmThree, compare.ArmFloor}, Repeat: 1, Quick: true}
	r, err := c.Run(t.Context(), "peer", func(b *compare.Bench) { b.Measure(realtimebench.BesideDynamo()[1:2]) })
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{"kvcluster3.lag50", "floor.query50", "kvcluster.mixed.floor"} {
		if got := r.Rows[0].Figures[key].Median; got <= 0 {
			t.Errorf("%s is %v", key, got)
		}
	}
}
