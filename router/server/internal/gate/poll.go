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
	defer runtime.Gosched() // the same poll may have found further sockets
	r, w, err := os.Pipe()
	if err != nil { // the process has no file descriptors left
		return
	}
	defer r.Close()
	_ = r.SetReadDeadline(time.Now().Add(maxPollWait))
	go w.Close() // it runs once Read waits, unless a thread is idle, and that one polls anyway
	_, _ = r.Read(make([]byte, 1))
}
