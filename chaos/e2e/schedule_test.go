package e2e

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/kvcluster/kvcluster/chaos/rig"
)

// Tests that measure time, memory or threads run first, one at a time. The others then run
// together, limited by kind.
var (
	mostlyIdle = make(chan struct{}, 4) // tests that mostly wait for timeouts and elections
	cpuBound   = make(chan struct{}, 1) // tests that keep the cores busy
)

func TestMain(m *testing.M) {
	// A test that waits for its turn occupies one of the -parallel slots. The command line still overrides this.
	if err := flag.Set("test.parallel", "64"); err != nil {
		panic(err)
	}
	rig.ClearSettings()
	serveHub(m)
	os.Exit(m.Run())
}

// overlap runs the test in parallel with others, once its kind has a free slot.
func overlap(t *testing.T, kind chan struct{}) {
	t.Parallel()
	kind <- struct{}{}
	t.Cleanup(func() { <-kind })
}

// runChild is rig.StartChild followed by Wait.
func runChild(cmd *exec.Cmd) error {
	if err := rig.StartChild(cmd); err != nil {
		return err
	}
	return cmd.Wait()
}
