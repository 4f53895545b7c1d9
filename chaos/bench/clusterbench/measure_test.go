package clusterbench

import (
	"errors"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/bench"
	"github.com/kvcluster/kvcluster/chaos/bench/report"
)

func TestClusterRunsMustAgree(t *testing.T) {
	var r Report
	if err := errors.Join(r.agree(77), r.agree(77)); err != nil {
		t.Fatal(err)
	}
	if err := r.agree(78); !errors.Is(err, bench.ErrWrongAnswers) {
		t.Errorf("other answers: %v", err)
	}
}

func TestClusterRefusesWhatCannotBeMeasured(t *testing.T) {
	for _, c := range []Config{{Nodes: []int{0}}, {Nodes: []int{65}}, {Replicas: 8}, {Repeat: -1}, {Blocks: -1}, {Workers: -1}, {Rate: -1}} {
		if _, err := Measure(t.Context(), c); !errors.Is(err, bench.ErrJob) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestMostOverMean(t *testing.T) {
	for _, c := range []struct {
		v    []float64
		want float64
	}{{[]float64{2, 2, 2}, 1}, {[]float64{4, 0}, 2}, {[]float64{0, 0}, 0}, {nil, 0}, {[]float64{3, 1, 2}, 1.5}} {
		if got := report.MostOverMean(c.v); got != c.want {
			t.Errorf("%v: %g, want %g", c.v, got, c.want)
		}
	}
}
