package e2e

import (
	"flag"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"testing"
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
	os.Exit(m.Run())
}

// overlap runs the test in parallel with others, once its kind has a free slot.
func overlap(t *testing.T, kind chan struct{}) {
	t.Parallel()
	kind <- struct{}{}
	t.Cleanup(func() { <-kind })
}

// startChild starts a process that is killed when the test process ends. Linux ties that
// signal to the parent thread, and in-process nodes end the threads they lock, so one
// permanent thread starts all children.
func startChild(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	result := make(chan error)
	parentThread() <- func() { result <- cmd.Start() }
	return <-result
}

// runChild is startChild followed by Wait.
func runChild(cmd *exec.Cmd) error {
	if err := startChild(cmd); err != nil {
		return err
	}
	return cmd.Wait()
}

var parentThread = sync.OnceValue(func() chan<- func() {
	jobs := make(chan func())
	go func() {
		runtime.LockOSThread()
		for job := range jobs {
			job()
		}
	}()
	return jobs
})
