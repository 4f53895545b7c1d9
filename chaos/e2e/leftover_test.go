package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvcluster/kvcluster/chaos/testtier"
)

// Tests leave no temporary directory behind, even if they end without running their cleanups.
func TestNothingIsLeftOver(t *testing.T) {
	testtier.Long.Require(t)
	const child = "KVCLUSTER_TEST_LEFTOVER"
	if os.Getenv(child) != "" {
		dir, err := processTempDir()
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, "there"), nil, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		panic("ended in " + dir)
	}
	tmp := t.TempDir()
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1", "TMPDIR="+tmp)
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "ended in "+tmp) {
		t.Fatalf("it was to make a folder and to end badly: %v\n%s", err, out)
	}
	await(t, time.Minute, func() string {
		left, err := filepath.Glob(filepath.Join(tmp, "*"))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(left, " ")
	})
}
