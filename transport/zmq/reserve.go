package zmq

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// checkReplayReserve returns an error if another subscription or accepted publisher would take one of
// Config.ReplaySockets. Concurrent loops can each take one all the same.
func (n *Network) checkReplayReserve() error {
	if limit := n.cfg.MaxSockets - n.cfg.ReplaySockets; n.cfg.ReplaySockets > 0 && n.sockets.Load() >= int64(limit) {
		return fmt.Errorf("%w: waiting for one of this node's %d stream sockets; raise ulimit -n or LimitNOFILE, or add nodes", unix.EMFILE, limit)
	}
	return nil
}

// acceptWithinLimit accepts a publisher. Beyond the limit, publishers wait in the kernel's queue.
func (s *listener) acceptWithinLimit() (fd int, err error) {
	if err := s.loop.net.checkReplayReserve(); err != nil {
		if waiting, pollErr := unix.Poll([]unix.PollFd{{Fd: int32(s.fd), Events: unix.POLLIN}}, 0); pollErr == nil && waiting == 0 {
			return -1, unix.EAGAIN
		}
		return -1, err
	}
	fd, _, err = unix.Accept4(s.fd, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
	return fd, err
}
