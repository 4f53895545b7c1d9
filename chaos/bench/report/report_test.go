package report

import (
	"encoding/json"
	"errors"
	"math"
	"regexp"
	"strings"
	"testing"
)

func TestSpread(t *testing.T) {
	runs := []float64{5, 1, 3}
	if s := NewSpread(runs); s.Median != 3 || s.Min != 1 || s.Max != 5 || runs[0] != 5 {
		t.Errorf("%+v of %v", s, runs)
	}
	if s := NewSpread([]float64{4, 1, 2, 9}); s.Median != 3 {
		t.Errorf("median of four: %v", s.Median)
	}
	if s := NewSpread(nil); !math.IsNaN(s.Median) {
		t.Errorf("median of nothing: %v", s.Median)
	}
}

func TestHexInJSON(t *testing.T) {
	raw, err := json.Marshal(Hex(0x12))
	if err != nil || string(raw) != `"0x0000000000000012"` {
		t.Fatalf("%s, %v", raw, err)
	}
	var h Hex
	if err := json.Unmarshal([]byte(`"0xffcb5dfcc0a9d089"`), &h); err != nil || h != 0xffcb5dfcc0a9d089 {
		t.Errorf("%#x, %v", uint64(h), err)
	}
	if json.Unmarshal([]byte(`"seven"`), &h) == nil {
		t.Error("a word is no number")
	}
}

func TestVerdict(t *testing.T) {
	more := Measure{HigherIsBetter: true, AtLeast: 30, Aim: 45}
	less := Measure{AtLeast: 4, Aim: 2}
	for _, c := range []struct {
		m    Measure
		v    float64
		want string
	}{
		{more, 45, VerdictAim}, {more, 44.9, VerdictMet}, {more, 30, VerdictMet}, {more, 29.9, VerdictMissed},
		{less, 2, VerdictAim}, {less, 2.1, VerdictMet}, {less, 4, VerdictMet}, {less, 4.1, VerdictMissed},
		{Measure{}, 1, VerdictNone}, {more, math.NaN(), VerdictNone},
		{Measure{AtLeast: 80}, 79, VerdictMet}, {Measure{AtLeast: 80}, 81, VerdictMissed},
	} {
		if got := c.m.Verdict(c.v); got != c.want {
			t.Errorf("%v of %+v: %s, want %s", c.v, c.m, got, c.want)
		}
	}
}

func TestTargetsAreCheckedButNotShown(t *testing.T) {
	s := Series{
		Row:     Row{Name: "row", Measures: []Measure{{Key: "a", Title: "slow", Unit: "ms", AtLeast: 7}, {Key: "b", Title: "fast", AtLeast: 7}}},
		Figures: map[string][]float64{"a": {8}, "b": {6}},
	}
	r := Report{Rows: []RowReport{s.Report()}}
	if err := r.CheckTargets(); err == nil || err.Error() != "row: slow misses its target of 7 ms" {
		t.Errorf("CheckTargets: %v", err)
	}
	var out strings.Builder
	if err := errors.Join(r.Print(&out), r.WriteSVG(&out)); err != nil || regexp.MustCompile(`(?i)target|missed|aim|prototype`).MatchString(out.String()) {
		t.Errorf("error %v, output:\n%s", err, &out)
	}
}

func TestPlaceOnTheChart(t *testing.T) {
	m := MeasureReport{Measure: Measure{HigherIsBetter: true}, Spread: Spread{Median: 10}}
	if x := m.place(10); x != chartLabel+chartPlot/2 {
		t.Errorf("the median is at %v", x)
	}
	if !(m.place(5) < m.place(10) && m.place(10) < m.place(20)) || m.place(0) != chartLabel || m.place(1e9) != chartLabel+chartPlot {
		t.Errorf("order: %v %v %v %v %v", m.place(0), m.place(5), m.place(10), m.place(20), m.place(1e9))
	}
	m.HigherIsBetter = false
	if !(m.place(5) > m.place(10) && m.place(10) > m.place(20)) {
		t.Error("a lower value is better and must be to the right")
	}
	m.Unit = "x"
	if x := m.place(1); x != chartLabel+chartPlot/2 {
		t.Errorf("a ratio of 1 is at %v", x)
	}
}

func TestMostOverMean(t *testing.T) {
	for _, c := range []struct {
		v    []float64
		want float64
	}{{[]float64{2, 2, 2}, 1}, {[]float64{4, 0}, 2}, {[]float64{0, 0}, 0}, {nil, 0}, {[]float64{3, 1, 2}, 1.5}} {
		if got := MostOverMean(c.v); got != c.want {
			t.Errorf("%v: %g, want %g", c.v, got, c.want)
		}
	}
}
