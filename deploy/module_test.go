package deploy

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// go install refuses a module with these directives, and dependent modules ignore them.
func TestModuleHasNoReplaceOrExclude(t *testing.T) {
	out, err := exec.Command("go", "mod", "edit", "-json", "../go.mod").Output()
	if err != nil {
		t.Fatal(err)
	}
	var module struct{ Require, Replace, Exclude []any }
	if err := json.Unmarshal(out, &module); err != nil || len(module.Require) == 0 {
		t.Fatalf("cannot read go.mod: %v\n%s", err, out)
	}
	if len(module.Replace)+len(module.Exclude) > 0 {
		t.Errorf("go.mod replaces %v and excludes %v", module.Replace, module.Exclude)
	}
}

func TestBuildWithoutCgoFailsWithOneMessage(t *testing.T) {
	cmd := exec.Command("go", "build", "-o", os.DevNull, "../cmd/kvcluster")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := cmd.CombinedOutput()
	if text := string(out); err == nil || strings.Count(text, "\n") != 1 || !strings.Contains(text, "kvcluster needs cgo") {
		t.Errorf("error %v, output:\n%s", err, text)
	}
}
