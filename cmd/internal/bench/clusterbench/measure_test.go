package clusterbench

import (
	"errors"
	"testing"

	"github.com/kvcluster/kvcluster/cmd/internal/bench"
)

func TestClusterRunsMustAgree(t *testing.T) {
	var r Report
	first := clusterRun{batches: 3, stored: 10, removed: 4, held: 6, digest: 77}
	if err := r.agree(&first); err != nil {
		t.Fatal(err)
	}
	same := first
	same.batches++ // engines may batch events differently
	if err := r.agree(&same); err != nil {
		t.Error(err)
	}
	other := first
	other.digest++
	if err := r.agree(&other); !errors.Is(err, bench.ErrWrongAnswers) {
		t.Errorf("other answers: %v", err)
	}
	less := first
	less.held--
	if err := r.agree(&less); !errors.Is(err, bench.ErrCluster) {
		t.Errorf("a block less: %v", err)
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
		if got := mostOverMean(c.v); got != c.want {
			t.Errorf("%v: %g, want %g", c.v, got, c.want)
		}
	}
}
