package bench

import (
	"strings"
	"testing"
	"time"
)

// TestFleetInItsShortForm runs every phase, each of which checks the cluster's responses.
func TestFleetInItsShortForm(t *testing.T) {
	t.Parallel()
	bin := buildCommand(t)
	r, err := MeasureFleet(t.Context(), FleetConfig{Program: bin, Workers: []int{12}, Repeat: 1, Idle: 300 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range fleetFigures {
		if v := r.Rows[0].Figures[name].Median; !(v > 0) {
			t.Errorf("%s is %v", name, v)
		}
	}
	var out strings.Builder
	if err := r.Print(&out); err != nil || !strings.Contains(out.String(), "time to unregister 12 workers") {
		t.Errorf("error %v, report:\n%s", err, out.String())
	}
}
