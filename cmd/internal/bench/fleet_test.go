package bench

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestFleetInItsShortForm runs every phase, each of which checks the cluster's responses.
func TestFleetInItsShortForm(t *testing.T) {
	bin := filepath.Join(t.TempDir(), "kvcluster")
	if msg, err := exec.Command("go", "build", "-o", bin, "../../kvcluster").CombinedOutput(); err != nil {
		t.Fatalf("build the command: %v\n%s", err, msg)
	}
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
