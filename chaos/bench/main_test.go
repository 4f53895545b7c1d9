package bench_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

// The tests of the bench commands that need the kvcluster binary are all in this package, so that it is built once.
func TestMain(m *testing.M) {
	rig.ServeHub(serveLoadTest)
	rig.ClearSettings()
	var err error
	if commandDir, err = os.MkdirTemp("", "kvcluster-bench-test-"); err != nil {
		panic(err)
	}
	defer os.RemoveAll(commandDir)
	m.Run()
}

var (
	commandDir   string
	buildCommand = builder("../../cmd/kvcluster")
	buildHarness = builder("./kvbench")
)

// builder returns a function that builds a program at its first call, and returns the program's path.
func builder(source string) func(*testing.T) string {
	build := sync.OnceValues(func() ([]byte, error) {
		return exec.Command("go", "build", "-o", commandDir, source).CombinedOutput()
	})
	return func(t *testing.T) string {
		if msg, err := build(); err != nil {
			t.Fatalf("build %s: %v\n%s", source, err, msg)
		}
		return filepath.Join(commandDir, filepath.Base(source))
	}
}
