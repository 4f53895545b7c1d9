//go:build !race

package sim

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// mutantSchedules is how many schedules each of them may take. The rarest are found in one of fifty.
const mutantSchedules = 1500

// mutantVariable names, in the environment of the edited build, the mutant that it is.
const mutantVariable = "KVCLUSTER_SIM_MUTANT"

var flagRate = flag.Int("sim.rate", 0, "TestMutants counts in how many of so many schedules each is found; 0 = it ends with the first")

// Each rule that is taken out is found missing. Not under the race detector: it has nothing
// to find here that it does not find in other schedules, and takes ten times as long.
func TestMutants(t *testing.T) {
	if i := slices.IndexFunc(mutants, func(m mutant) bool { return m.name == os.Getenv(mutantVariable) }); i >= 0 {
		hunt(t, &mutants[i])
		return
	}
	edited := buildEdited(t)
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			child := exec.CommandContext(t.Context(), edited, "-test.run=^TestMutants$", "-test.timeout=15m", fmt.Sprint("-sim.rate=", *flagRate))
			child.Env = append(os.Environ(), mutantVariable+"="+m.name, "GOMAXPROCS=1", "GOGC=400")
			out, err := child.CombinedOutput()
			if err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
			t.Log(strings.TrimSuffix(string(out), "\nPASS\n"))
		})
	}
}

// hunt runs schedules until a judge finds the mutant out.
func hunt(t *testing.T, m *mutant) {
	found, n := 0, 0
	for n < *flagRate || *flagRate == 0 && found == 0 && n < mutantSchedules {
		n++
		cfg, steps := m.in(uint64(n), 0)
		cfg.Broken = m.switches
		failures := run(t, cfg, steps).Failures
		if i := slices.IndexFunc(failures, func(f string) bool { return strings.Contains(f, m.says) }); i >= 0 {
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

// buildEdited builds these tests with the edits of all mutants laid over the source, which stays
// as it is, and returns the program.
func buildEdited(t *testing.T) string {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	texts := map[string]string{}
	for _, m := range mutants {
		for _, e := range m.edits {
			path, err := filepath.Abs(filepath.Join("..", "..", e.file))
			must(err)
			if texts[path] == "" {
				source, err := os.ReadFile(path)
				must(err)
				texts[path] = string(source)
			}
			if n := strings.Count(texts[path], e.old); n != 1 {
				t.Fatalf("%s: %q stands %d times in %s, want once; let the edit follow the code", m.name, e.old, n, e.file)
			}
			with := strings.NewReplacer("OLD", e.old, "MUTANT", fmt.Sprintf("(simMutant == %q)", m.name)).Replace(e.new)
			texts[path] = strings.Replace(texts[path], e.old, with, 1)
			folder := filepath.Dir(path)
			texts[filepath.Join(folder, "simmutant.go")] = fmt.Sprintf("package %s; import \"os\"; var simMutant = os.Getenv(%q)", filepath.Base(folder), mutantVariable)
		}
	}
	dir, replace := t.TempDir(), map[string]string{}
	for path, text := range texts {
		name := filepath.Join(dir, fmt.Sprint(len(replace), ".go"))
		replace[path] = name
		must(os.WriteFile(name, []byte(text), 0o600))
	}
	list, err := json.Marshal(map[string]any{"Replace": replace})
	must(err)
	overlay, program := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "edited.test")
	must(os.WriteFile(overlay, list, 0o600))
	if out, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-overlay", overlay, "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("build with edits: %v\n%s", err, out)
	}
	return program
}
