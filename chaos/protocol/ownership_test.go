package protocol

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// The explorer in package transfer detects the removal of each of its rules. The test is here because only
// packages under chaos may import overlay.
func TestOwnershipMutants(t *testing.T) {
	testtier.Long.Require(t)
	const stale = "an unmarked read lacks an acknowledged batch"
	checkExplorer(t, "cluster/internal/transfer/", []explorerMutant{
		{"refused message leaves the replica in sync", "fence.go", "v == RefusedEpoch &&", "!MUTANT && OLD", "partition", stale},
		{"fence before the incarnation is dropped", "fence.go", "g = g.Fenced(g.Fence)", "if !MUTANT { OLD }", "partition_and_timeout", stale},
		{"session confirms for an owner that was not told", "hold.go", "Told: c.Told()", "OLD || MUTANT && c.Connected", "partition", stale},
		{"restart before the release counts again", "source.go", "if o.Same {", "if o.Same && !MUTANT {", "restart_in_place", "ends without cause"},
		{"adjacent batches count as an overlap", "source.go", "x.Cursor.Sequence >= h.Position.Sequence", "(OLD || MUTANT && x.Cursor.Sequence+1 == h.Position.Sequence)", "restart_in_place", "mixes two engine runs"},
	})
}

// explorerMutant is an overlay.Edit, the subtest of TestExplore that detects it, and a pattern for its report.
type explorerMutant struct{ name, file, old, new, model, fault string }

func checkExplorer(t *testing.T, pkg string, mutants []explorerMutant) {
	const variable = "KVCLUSTER_EXPLORER_MUTANT"
	var edits []overlay.Edit
	for _, m := range mutants {
		edits = append(edits, overlay.Edit{Mutant: m.name, File: pkg + m.file, Old: m.old, New: m.new})
	}
	dir := t.TempDir()
	list, err := overlay.Write(dir, "../..", variable, edits)
	if err != nil {
		t.Fatal(err)
	}
	explorer := filepath.Join(dir, "explorer.test")
	if out, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", list, "-o", explorer, "../../"+pkg).CombinedOutput(); err != nil {
		t.Fatalf("build with edits: %v\n%s", err, out)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			child := exec.CommandContext(t.Context(), explorer, "-test.run=^TestExplore$/^"+m.model+"$")
			child.Env = append(os.Environ(), variable+"="+m.name, testtier.Variable+"=long")
			out, err := child.CombinedOutput()
			if err == nil || !regexp.MustCompile(m.fault).Match(out) {
				t.Fatalf("the explorer did not report %q: %v\n%s", m.fault, err, out)
			}
			t.Logf("%s", out)
		})
	}
}
