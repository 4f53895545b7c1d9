// Package rig runs node processes for the demo, the benchmarks, the tests and the chaos run.
// It is not a stable API.
package rig

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Process is a child process that writes to a log file and cannot outlive its parent.
type Process struct {
	Name, Log string
	stopping  atomic.Bool
	cmd       *exec.Cmd
	done      chan struct{}
	err       error // valid once done is closed
}

// Start starts cmd and appends its output to the file log.
func Start(cmd *exec.Cmd, log string) (*Process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	if err := StartChild(cmd); err != nil {
		return nil, err
	}
	p := &Process{Name: cmd.Args[0], Log: log, cmd: cmd, done: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.done)
	}()
	return p, nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Signal sends s to the process.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Running reports whether the process has not exited yet. A stopped process is running.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Ended returns a new channel that receives the result of exec.Cmd.Wait.
func (p *Process) Ended() <-chan error {
	ended := make(chan error, 1)
	go func() {
		<-p.done
		ended <- p.err
	}()
	return ended
}

// Failure returns nil unless the process has exited without a call to Stop.
func (p *Process) Failure() error {
	if p.Running() || p.stopping.Load() {
		return nil
	}
	return p.exitError()
}

func (p *Process) exitError() error {
	return fmt.Errorf("%s ended (%v):\n%s", p.Name, p.cmd.ProcessState, LastLines(p.Log, 10))
}

// Stop interrupts the process, and kills it after ten seconds.
func (p *Process) Stop() {
	p.stopping.Store(true)
	_ = p.Signal(os.Interrupt) // fails only if the process has exited
	_ = p.Wait(10 * time.Second)
}

// StopAll stops processes concurrently.
func StopAll[P interface{ Stop() }](processes []P) {
	var wg sync.WaitGroup
	for _, p := range processes {
		wg.Go(p.Stop)
	}
	wg.Wait()
}

// Kill sends SIGKILL and waits for the exit. It reports whether the signal ended the process.
func (p *Process) Kill() bool {
	running := p.Running()
	_ = p.cmd.Process.Kill() // fails only if the process has exited
	<-p.done
	var exit *exec.ExitError
	return running && errors.As(p.err, &exit) && exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
}

// Wait returns nil if the process exits with 0 within limit, and kills it after that time.
// The error includes the end of the log.
func (p *Process) Wait(limit time.Duration) error {
	select {
	case <-p.done:
		if p.err != nil {
			return fmt.Errorf("ended with %w\n%s", p.err, LastLines(p.Log, 10))
		}
		return nil
	case <-time.After(limit):
		p.Kill()
		return fmt.Errorf("did not end in %v\n%s", limit, LastLines(p.Log, 20))
	}
}

// StartChild starts a process that is killed when this process ends. Linux ties that signal
// to the parent thread, and in-process nodes end the threads they lock, so one permanent
// thread starts all children.
func StartChild(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	result := make(chan error)
	parentThread() <- func() { result <- cmd.Start() }
	return <-result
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

// LastLines returns the last n lines of a file, or the error of reading it.
func LastLines(path string, n int) string {
	raw, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(string(bytes.TrimSpace(raw)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
