package bench_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/compare"
	"github.com/kvcluster/kvcluster/chaos/bench/fleetbench"
	"github.com/kvcluster/kvcluster/chaos/bench/peerbench"
	"github.com/kvcluster/kvcluster/chaos/bench/releasebench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// No peer is installed here, so only kvcluster's arm runs. A wrong response is an error.
func TestPeerInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	bin := buildCommand(t)
	for _, row := range peerbench.Rows() {
		t.Run(row.Name, func(t *testing.T) {
			t.Parallel()
			figures, err := bench.Result(t.Context(), func(s *bench.Scenario) report.Figures {
				return row.Prepare(&compare.Bench{Scenario: s, Config: &compare.Config{Ours: []string{bin}, Harness: buildHarness(t), Quick: true}})(s, []string{compare.ArmOne})
			})
			if key := row.Measures[0].Key; err != nil || !(figures[key] > 0) {
				t.Errorf("no %s in %v: %v", key, figures, err)
			}
		})
	}
}

func TestSizeInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	c := fleetbench.SizeConfig{
		Command: []string{buildCommand(t)}, Blocks: []int{fleetbench.MinBlocks}, Repeat: 1, Settle: time.Millisecond,
	}
	for _, c.OwnFirstBlocks = range []bool{false, true} {
		r, err := fleetbench.MeasureSize(t.Context(), c)
		if err != nil {
			t.Fatalf("own first blocks %t: %v", c.OwnFirstBlocks, err)
		}
		if measures := r.Rows[0].Measures; len(measures) != 3 || slices.ContainsFunc(measures, func(m report.MeasureReport) bool { return !(m.Median > 0) }) {
			t.Errorf("own first blocks %t: measures %+v", c.OwnFirstBlocks, measures)
		}
	}
}

func TestReleaseInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := []string{buildCommand(t)}
	c := releasebench.Config{Config: compare.Config{Ours: bin, Baseline: bin, Only: []string{"ingest2000", "ingest-full", "ingest-window-all", "query2000", "page1", "query1"}, Repeat: 1, Quick: true}}
	r, err := releasebench.Measure(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []int{3, 3, 3, 3, 3, 5} {
		if measures := r.Rows[i].Measures; len(measures) != want || slices.ContainsFunc(measures, func(m report.MeasureReport) bool { return !(m.Median > 0) }) {
			t.Errorf("%s: %+v", r.Rows[i].Name, measures)
		}
	}
	c.Only = []string{"query2"}
	if _, err := releasebench.Measure(t.Context(), c); !errors.Is(err, bench.ErrJob) {
		t.Errorf("an unknown row: %v", err)
	}
}

// The benchmark checks every response, so this also compares a cluster with fleets whose slots are scattered.
func TestQueriesInTheirShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := []string{buildCommand(t)}
	models := releasebench.Models{Workers: []int{5, 70}}
	c := releasebench.Config{Config: compare.Config{Ours: bin, Baseline: bin, Only: []string{"queries"}, Repeat: 1, Quick: true}, Models: models}
	r, err := releasebench.Measure(t.Context(), c)
	const kinds, dialects, lengths = 4, 2, 2
	if lines := kinds * dialects * lengths * len(models.Workers); err != nil || len(r.Rows) != lines {
		t.Fatalf("expected %d lines in %+v: %v", lines, r, err)
	}
	last := r.Rows[len(r.Rows)-1]
	for _, key := range []string{"cpu", "rate", "growth", "baseline.ratio"} {
		if !(last.Figures[key].Median > 0) {
			t.Errorf("%s has no %s: %+v", last.Name, key, last)
		}
	}
}

// The benchmark checks every response, so this also compares a node with the fleet for every kind and dialect.
func TestModelsInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := []string{buildCommand(t)}
	for name, test := range map[string]struct {
		models   releasebench.Models
		baseline []string
		lines    int
		figures  []string // of the last query line
	}{
		"all kinds": {releasebench.Models{Nodes: []int{1}}, nil, 4*11 + 8*3, []string{"cpu", "plain.ratio", "bytes", "reads"}},
		"beside a baseline": {
			releasebench.Models{Kinds: []string{"window-host"}, Dialects: []string{"compact"}, Nodes: []int{3}, Workers: []int{5, 10}},
			bin, 2, []string{"growth", "rpcs", "plain.rpcs", "baseline.ratio"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := releasebench.Config{Config: compare.Config{Ours: bin, Baseline: test.baseline, Only: []string{"models"}, Repeat: 1, Quick: true}, Models: test.models}
			r, err := releasebench.Measure(t.Context(), c)
			if err != nil || len(r.Rows) != test.lines {
				t.Fatalf("expected %d lines in %+v: %v", test.lines, r, err)
			}
			queries := slices.DeleteFunc(slices.Clone(r.Rows), func(row report.RowReport) bool { return strings.Contains(row.Name, "/events/") })
			last := queries[len(queries)-1]
			for _, key := range test.figures {
				if !(last.Figures[key].Median > 0) {
					t.Errorf("%s has no %s: %+v", last.Name, key, last)
				}
			}
			var out strings.Builder
			if err := r.Print(&out); err != nil || strings.Count(out.String(), "\n  window-host ") < 2 {
				t.Errorf("%v:\n%s", err, &out)
			}
		})
	}
}
