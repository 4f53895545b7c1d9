package zmq

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestNoPingRestartsTheKeepaliveTimeout(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	defer l.Close()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(err)
	defer unix.Close(fd)
	(&conn{watched: watched{fd: fd}, loop: &loop{}}).setKeepAlive()
	must(unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 120_000)) // a slow machine must not miss the probes
	must(unix.Connect(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: l.Addr().(*net.TCPAddr).Port}))
	if peerUnreachable(fd) {
		t.Fatal("a new connection counts as unreachable")
	}

	// The kernel now discards every packet that arrives, as a network partition would. A socket filter may need root.
	must(unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_MINTTL, 255))
	for deadline := time.Now().Add(time.Minute); !peerUnreachable(fd); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the kernel reports no unanswered probes")
		}
	}
	c := &conn{loop: &loop{net: new(Network)}, watched: watched{fd: fd}, established: true}
	for range pingSweeps {
		c.sweep()
	}
	if sent, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ); sent != 0 || err != nil || c.unanswered == 0 {
		t.Errorf("sent %d bytes to an unreachable peer (%v); heartbeat timeout at %d sweeps", sent, err, c.unanswered)
	}
}
