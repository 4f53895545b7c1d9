package succession

// systemd starts the next process of a unit only when the main process has exited. A router's responses can last for
// half an hour, so under kvcluster.service the main process is a launcher, and the router is its child:
//
//	systemctl stop     SIGTERM  The launcher passes it on, and exits with the router.
//	systemctl restart  SIGINT   The launcher announces the restart and exits. The router serves until the next one is up.
//
// A pipe to the router's standard input carries that announcement as one byte. If the pipe ends without it, the
// launcher was killed, and the router exits too.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"github.com/coreos/go-systemd/v22/activation"
	"github.com/coreos/go-systemd/v22/daemon"
)

const (
	// unitVariable is set by a unit that has KillMode=process and RestartKillSignal=SIGINT.
	unitVariable = "RESTARTING_UNIT"
	// launcherVariable is set for the router.
	launcherVariable = "LAUNCHER_PID"
)

// Unit returns the name of the systemd unit that announces restarts with SIGINT, or "".
func Unit() string { return os.Getenv(unitVariable) }

// Launched reports whether this process is the child of a launcher.
func Launched() bool { return Unit() != "" && os.Getenv(launcherVariable) != "" }

// ReportStart lets systemctl start or restart return. It does nothing without systemd.
func ReportStart() {
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady) // systemd itself reports a start that was never confirmed
}

// Launch runs this program again, and returns the exit code for the launcher. When ctx ends, isRestart must tell a
// restart from a stop.
func Launch(ctx context.Context, isRestart func() bool) (exitCode int, err error) {
	program, err := os.Executable()
	if err != nil {
		return 0, err
	}
	router := exec.Command(program, os.Args[1:]...)
	router.Stdout = os.Stdout
	router.Stderr = os.Stderr
	router.Env = append(os.Environ(), launcherVariable+"="+strconv.Itoa(os.Getpid()))
	router.ExtraFiles = activation.Files(false)
	announcements, err := router.StdinPipe()
	if err != nil {
		return 0, err
	}
	if err := router.Start(); err != nil {
		return 0, fmt.Errorf("start the router's process: %w", err)
	}
	ended := make(chan error, 1)
	go func() { ended <- router.Wait() }()
	select {
	case err = <-ended:
	case <-ctx.Done():
		if isRestart() {
			_, _ = announcements.Write([]byte{0}) // fails only if the router has just ended
			return 0, nil
		}
		_ = router.Process.Signal(syscall.SIGTERM) // likewise
		err = <-ended
	}
	if code := router.ProcessState.ExitCode(); code >= 0 {
		return code, nil
	}
	return 0, fmt.Errorf("the router's process has ended: %w", err)
}

// AdoptSockets makes the sockets that systemd has passed to the launcher this process's own.
func AdoptSockets() {
	if Launched() && os.Getenv("LISTEN_PID") == os.Getenv(launcherVariable) {
		_ = os.Setenv("LISTEN_PID", strconv.Itoa(os.Getpid())) // fails only for an invalid name
	}
}

// FollowLauncher returns Config.Restart for a launched router.
func FollowLauncher() <-chan struct{} {
	restart := make(chan struct{})
	go func() {
		if n, _ := os.Stdin.Read(make([]byte, 1)); n == 0 {
			os.Exit(1)
		}
		close(restart)
	}()
	return restart
}
