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
	commandDir string
	buildOnce  = sync.OnceValues(func() ([]byte, error) {
		return exec.Command("go", "build", "-o", commandDir, "../../cmd/kvcluster").CombinedOutput()
	})
)

func buildCommand(t *testing.T) string {
	if msg, err := buildOnce(); err != nil {
		t.Fatalf("build the command: %v\n%s", err, msg)
	}
	return filepath.Join(commandDir, "kvcluster")
}
