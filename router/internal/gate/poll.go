package gate

import (
	"os"
	"runtime"
	"time"
)

// maxPollWait bounds AwaitPoll. The runtime polls far more often than this.
const maxPollWait = 100 * time.Millisecond

// AwaitPoll returns when the runtime has polled the network, so the goroutines of all sockets that were ready
// have run. runtime.Gosched alone would not do, because the runtime prefers runnable goroutines to a poll.
func AwaitPoll() {
	_ = awaitPipe()   // it fails if the process has no file descriptors left, or was stalled
	runtime.Gosched() // the same poll may have found further sockets
}

// awaitPipe makes a pipe readable, and waits until the poller says so.
func awaitPipe() error {
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	defer w.Close()
	conn, err := r.SyscallConn()
	if err != nil {
		return err
	}
	if err := r.SetReadDeadline(time.Now().Add(maxPollWait)); err != nil {
		return err
	}
	// The first call closes the pipe, and Read then waits. The second call fails, which ends Read.
	return conn.Read(func(uintptr) bool { return w.Close() != nil })
}
