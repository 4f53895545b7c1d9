package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
)

// hubVariable holds the argument of RunHub in the environment of a hub process.
const hubVariable = "CHAOS_HUB"

// exitPrivileges is the exit code of a hub that cannot set up its network.
const exitPrivileges = 3

// Host is a network namespace in a hub's private network.
type Host = netlab.Host

// Hub is the host of the hub process itself.
const Hub = netlab.Hub

// CreateHosts creates the hosts 1 to n. It fails outside a hub process.
func CreateHosts(n int) error {
	_, err := netlab.Create(n)
	return err
}

// RunHub runs this program again as a hub: in new mount, network and PID namespaces, which end with it.
// The program must call ServeHub first.
func RunHub(ctx context.Context, argument string) error {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), hubVariable+"="+argument)
	cmd.Stdout, cmd.Stderr = os.Stdout, &stderr
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, 10*time.Second
	netlab.Isolate(cmd)
	cmd.SysProcAttr.Setpgid = true // Ctrl-C must not reach the nodes; a new session would lose the priority of its caller
	if err := StartChild(cmd); err != nil {
		return fmt.Errorf("%w: %w", netlab.ErrPrivileges, err)
	}
	_ = cmd.Wait() // it also fails after a clean exit on cancellation
	switch message := strings.TrimSpace(stderr.String()); cmd.ProcessState.ExitCode() {
	case 0:
		return nil
	case exitPrivileges:
		_, cause, _ := strings.Cut(message, netlab.ErrPrivileges.Error())
		return fmt.Errorf("%w%s", netlab.ErrPrivileges, cause)
	default:
		return fmt.Errorf("%v: %s", cmd.ProcessState, message)
	}
}

// ServeHub calls serve and exits, if RunHub started this process.
func ServeHub(serve func(ctx context.Context, argument string) error) {
	argument := os.Getenv(hubVariable)
	if argument == "" {
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	err := serve(ctx, argument)
	stop()
	if err == nil {
		os.Exit(0)
	}
	fmt.Fprintln(os.Stderr, err)
	if errors.Is(err, netlab.ErrPrivileges) {
		os.Exit(exitPrivileges)
	}
	os.Exit(1)
}
