//go:build !race

package sim

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
	"github.com/kvcluster/kvcluster/chaos/internal/replay"
	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// mutantSchedules limits the schedules per mutant. The hardest mutants fail in one schedule of fifty.
const mutantSchedules = 1500

// mutantVariable is the environment variable that selects a mutant in the edited build.
const mutantVariable = "KVCLUSTER_SIM_MUTANT"

var flagRate = flag.Int("sim.rate", 0, "TestMutants counts in how many of so many schedules each is found; 0 = it ends with the first")

// The simulation detects every mutant. The test is excluded from race builds, where it takes ten times as
// long and covers nothing that other schedules do not.
func TestMutants(t *testing.T) {
	testtier.Long.Require(t)
	if i := slices.IndexFunc(mutants, func(m mutant) bool { return m.name == os.Getenv(mutantVariable) }); i >= 0 {
		hunt(t, &mutants[i])
		return
	}
	edited := buildEdited(t, mutants)
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			out, err := runEdited(t, edited, m.name, "-test.run=^TestMutants$", fmt.Sprint("-sim.rate=", *flagRate))
			if m.wantPanic != "" {
				if !strings.Contains(string(out), "panic: "+m.wantPanic) {
					t.Fatalf("no such panic: %v\n%s", err, out)
				}
				return
			}
			if err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			t.Log(strings.TrimSuffix(string(out), "\nPASS\n"))
		})
	}
}

// Only the long tier builds the mutants, so a change to the code would otherwise break an edit unnoticed.
func TestEditsMatchTheSource(t *testing.T) {
	mutate(t, mutants)
}

// runEdited runs the edited test binary with one mutant selected.
func runEdited(t *testing.T, program, mutant string, args ...string) ([]byte, error) {
	child := exec.CommandContext(t.Context(), program, append(args, "-test.timeout=15m")...)
	child.Env = append(os.Environ(), mutantVariable+"="+mutant, testtier.Variable+"=long")
	return child.CombinedOutput()
}

// failures runs the mutant's scenario or schedule.
func (m *mutant) failures(t *testing.T, seed uint64) []string {
	if m.scenario != nil {
		return m.scenario(t, seed)
	}
	cfg, steps := m.in(seed, 0)
	r, _ := execute(t, cfg, steps, *flagRun)
	return r.Failures
}

// hunt runs schedules until a check detects the mutant, or for -sim.rate schedules if that is set.
func hunt(t *testing.T, m *mutant) {
	found, n := 0, 0
	for n < *flagRate || *flagRate == 0 && found == 0 && n < mutantSchedules {
		n++
		failures := m.failures(t, uint64(n))
		if i := slices.IndexFunc(failures, func(f string) bool { return strings.Contains(f, m.wantFailure) }); i >= 0 {
			if found++; found == 1 {
				fmt.Printf("schedule %d: %.300s\n", n, failures[i])
			}
		}
	}
	fmt.Printf("found in %d of %d schedules\n", found, n)
	if found == 0 {
		t.Fail()
	}
}

// mutate applies the edits of some mutants to copies of the source.
func mutate(t *testing.T, mutants []mutant) overlay.Files {
	var edits []overlay.Edit
	for _, m := range mutants {
		for _, e := range m.edits {
			edits = append(edits, overlay.Edit{Mutant: m.name, File: e.file, Old: e.old, New: e.new})
		}
	}
	files, err := overlay.Mutate("../..", mutantVariable, edits)
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// buildEdited builds this test binary for replays, with the edits of some mutants, and returns its path.
func buildEdited(t *testing.T, mutants []mutant) string {
	program := filepath.Join(t.TempDir(), "edited.test")
	if err := replay.Build(t.Context(), "../..", "./chaos/sim", program, mutate(t, mutants)); err != nil {
		t.Fatal(err)
	}
	return program
}
