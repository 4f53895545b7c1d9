//go:build !race

package overlay

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The simulation needs thousands of schedules to detect the removal of one of these owner rules, so a
// deterministic test must detect each.
func TestOwnerMutants(t *testing.T) {
	testtier.Long.Require(t)
	const root, variable, dir = "../../..", "KVCLUSTER_OWNER_MUTANT", "cluster/internal/transfer/"
	mutants := []struct {
		Edit
		pkg, test string
	}{
		{Edit{"refusedStaysReadable", dir + "fence.go", "v == RefusedEpoch", "!MUTANT && OLD"},
			"receive", "TestHandoverRefusesAReplicaThatMissedAMessage"},
		{Edit{"earlyFenceForgotten", dir + "fence.go", "g = g.Fenced(g.Fence)", "if !MUTANT { OLD }"},
			"receive", "TestFenceHoldsForAnIncarnationThatArrivesLater"},
		{Edit{"untoldOwnerConfirms", dir + "hold.go", "Told: c.Told()", "OLD || MUTANT && c.Connected"},
			"send", "TestHandoverWaitsForUnnotifiedOwner"},
	}
	var edits []Edit
	for _, m := range mutants {
		edits = append(edits, m.Edit)
	}
	work := t.TempDir()
	list, err := Write(work, root, variable, edits)
	if err != nil {
		t.Fatal(err)
	}
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", list, "-o", work, root+"/cluster/replication/receive", root+"/cluster/replication/send")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build with edits: %v\n%s", err, out)
	}
	for _, m := range mutants {
		for active, want := range map[string]string{"": "--- PASS: ", m.Mutant: "--- FAIL: "} {
			run := exec.CommandContext(t.Context(), filepath.Join(work, m.pkg+".test"), "-test.v", "-test.run=^"+m.test+"$")
			run.Env = append(os.Environ(), variable+"="+active, testtier.Variable+"=long")
			if out, _ := run.CombinedOutput(); !strings.Contains(string(out), want+m.test+" ") {
				t.Errorf("mutant %q: want %s%s, got\n%s", active, want, m.test, out)
			}
		}
	}
}
