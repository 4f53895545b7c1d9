package replay

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/internal/overlay"
)

// TestReplay in chaos/sim tests the build itself.

func TestPlainBuildOnlyCalls(t *testing.T) {
	called := false
	if trace := Run(1, func() { called = true }); Enabled() || trace.Exact || !called {
		t.Errorf("enabled %t, %+v, called %t", Enabled(), trace, called)
	}
}

func TestPatchThatDoesNotFitStopsTheBuild(t *testing.T) {
	goroot := t.TempDir()
	changed := filepath.Join(goroot, "src", patches[0].file)
	if err := os.MkdirAll(filepath.Dir(changed), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"package runtime", patches[0].old + patches[0].old} {
		if err := os.WriteFile(changed, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		err := patchGo(overlay.Files{}, goroot)
		if err == nil || !strings.Contains(err.Error(), changed) || !strings.Contains(err.Error(), "patches.go") {
			t.Errorf("%q: %v", text, err)
		}
	}
}
