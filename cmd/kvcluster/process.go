package main

// This file has what concerns the process as a whole: its signals, its standard error and its place under systemd.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/alecthomas/kong"

	"github.com/kvcluster/kvcluster/cluster/node"
	"github.com/kvcluster/kvcluster/cmd/kvcluster/internal/succession"
	"github.com/kvcluster/kvcluster/indexer/bounded"
)

// secondSignalDelay is the time after which a second signal terminates the process immediately. An earlier one
// may duplicate the first: timeout(1) signals both the process and its group.
const secondSignalDelay = time.Second

// errRestart is the cause of a stop after which systemd starts the unit again.
var errRestart = errors.New("restart")

// signals returns a context that is canceled by the first SIGINT, SIGTERM or SIGHUP. SIGHUP is left out if it
// is ignored, as under nohup(1). For SIGINT the cause is node.ErrInterrupted, or errRestart under the package's unit.
func signals() context.Context {
	ctx, end := context.WithCancelCause(context.Background())
	received := make(chan os.Signal, 1)
	all := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		all = append(all, syscall.SIGHUP)
	}
	signal.Notify(received, all...)
	go func() {
		switch s := <-received; {
		case s != os.Interrupt:
			end(nil)
		case succession.Unit() != "":
			end(errRestart)
		default:
			end(node.ErrInterrupted)
		}
		time.Sleep(secondSignalDelay)
		signal.Reset(os.Interrupt, syscall.SIGTERM) // a closing terminal can repeat SIGHUP
	}()
	return ctx
}

// survivesHangup reports whether SIGHUP comes from a rotation of logs, and not from a closed terminal.
// An access log needs no signal to follow its rotation.
func survivesHangup(line *kong.Context) bool {
	if flagNamed(line, "access-log") != nil && hasValue(line, "access-log") {
		return true
	}
	if runsOwnNode(line) {
		settings := flagNamed(line, "node-flag").Target.Interface().([]string)
		if slices.ContainsFunc(settings, func(s string) bool { return pairName(s) == "access-log" }) {
			return true
		}
	}
	return succession.Unit() != ""
}

// queueStderr returns the standard error of a server, which neither waits for its reader nor ends with it.
// It calls reportDropped once lines can be written again.
func queueStderr(stderr *os.File, reportDropped func(lines uint64)) *bounded.Queue {
	signal.Ignore(syscall.SIGPIPE)
	var queue *bounded.Queue
	var reported uint64
	queue = bounded.NewQueue(func(lines []byte) {
		_, _ = stderr.Write(lines) // there is no other place to report a failure
		if dropped := queue.Dropped(); dropped > reported {
			reportDropped(dropped - reported)
			reported = dropped
		}
	})
	log.SetOutput(queue)
	return queue
}

// needsLauncher reports whether this is the main process of a router under the package's unit.
func needsLauncher(line *kong.Context) bool {
	return isRouter(line) && succession.Unit() != "" && !succession.Launched()
}

func isRouter(line *kong.Context) bool {
	return line.Selected().Name == "proxy" || line.Selected().Name == "picker"
}

// runLauncher runs a router as a child of this process, and returns the exit code.
func runLauncher(ctx context.Context, stderr io.Writer) int {
	code, err := succession.Launch(ctx, func() bool { return errors.Is(context.Cause(ctx), errRestart) })
	if err != nil {
		fmt.Fprintln(stderr, "kvcluster:", err)
		return exitFailed
	}
	return code
}
