package bench

import (
	"errors"
	"slices"
	"testing"

	"github.com/kvcluster/kvcluster/router/api"
)

func TestReleaseInItsShortForm(t *testing.T) {
	t.Parallel()
	bin := []string{buildCommand(t)}
	c := ReleaseConfig{Ours: bin, Baseline: bin, Only: []string{"ingest2000", "query2000", "page1", "query1"}, Repeat: 1, Quick: true, Progress: func(string) {}}
	r, err := MeasureRelease(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []int{3, 3, 3, 5} {
		if measures := r.Rows[i].Measures; len(measures) != want || slices.ContainsFunc(measures, func(m MeasureReport) bool { return !(m.Median > 0) }) {
			t.Errorf("%s: %+v", r.Rows[i].Name, measures)
		}
	}
	c.Only = []string{"query2"}
	if _, err := MeasureRelease(t.Context(), c); !errors.Is(err, ErrJob) {
		t.Errorf("an unknown row: %v", err)
	}
}

func TestCheckBest(t *testing.T) {
	q := clusterQuery{want: map[string]int{"a": 48, "b": 32, "c": 32, "d": 16}}
	type scores = map[string]api.Score
	for _, c := range []struct {
		got   scores
		right bool
	}{
		{scores{"a": {Longest: 48}, "b": {Longest: 32}}, true},
		{scores{"a": {Longest: 48}, "c": {Longest: 32}}, true},
		{scores{"a": {Longest: 48}, "d": {Longest: 16}}, false},
		{scores{"a": {Longest: 48}, "d": {Longest: 32}}, false},
		{scores{"a": {Longest: 48}}, false},
	} {
		if err := q.checkBest(c.got, 2); (err == nil) != c.right {
			t.Errorf("%v: %v", c.got, err)
		}
	}
}
