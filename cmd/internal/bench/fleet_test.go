package bench_test

import (
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
	"github.com/kvcluster/kvcluster/cmd/internal/bench/fleetbench"
)

// TestFleetInItsShortForm runs every phase, each of which checks the cluster's responses.
func TestFleetInItsShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	bin := buildCommand(t)
	r, err := fleetbench.Measure(t.Context(), fleetbench.Config{Program: bin, Workers: []int{12}, Repeat: 1, Idle: 300 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	if len(r.Rows[0].Figures) == 0 {
		t.Error("the report has no figures")
	}
	for name, s := range r.Rows[0].Figures {
		if !(s.Median > 0) {
			t.Errorf("%s is %v", name, s.Median)
		}
	}
	var out strings.Builder
	if err := r.Print(&out); err != nil || !strings.Contains(out.String(), "time to unregister 12 workers") {
		t.Errorf("error %v, report:\n%s", err, out.String())
	}
}

func TestArrivalsInTheirShortForm(t *testing.T) {
	testtier.Long.Require(t)
	t.Parallel()
	r, err := fleetbench.Measure(t.Context(), fleetbench.Config{Program: buildCommand(t), Workers: []int{4}, Arrivals: 2, Repeat: 1, Idle: 500 * time.Millisecond})
	if err != nil || r.Rows[0].Figures["arrival_cpu_ms"].Median == 0 {
		t.Errorf("error %v, report %+v", err, r)
	}
}
