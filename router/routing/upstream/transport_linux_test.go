package upstream

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestTheKernelEndsADeadConnectionWithinAMinute(t *testing.T) {
	engine, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	conn, err := NewTransport().DialContext(t.Context(), "tcp", engine.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	option := func(name int) (value time.Duration) {
		_ = raw.Control(func(fd uintptr) {
			n, _ := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, name)
			value = time.Duration(n)
		})
		return value
	}
	sending := option(unix.TCP_USER_TIMEOUT) * time.Millisecond
	receiving := (option(unix.TCP_KEEPIDLE) + option(unix.TCP_KEEPCNT)*option(unix.TCP_KEEPINTVL)) * time.Second
	if min(sending, receiving) == 0 || max(sending, receiving) > time.Minute {
		t.Errorf("it ends after %v while sending, and after %v while receiving", sending, receiving)
	}
}
