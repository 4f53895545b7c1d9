package pacedfleet

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// TimeLayout is that of Describe. Times are in UTC.
const TimeLayout = "15:04:05.000"

// Describe returns what it takes to trace a wrong score: the batches that changed the probe's request, and with
// Config.Libzmq where the worker's output waits now.
func (f *Fleet) Describe(p Probe) string {
	var b strings.Builder
	fmt.Fprintf(&b, "batches before %s were due;", p.since.UTC().Format(TimeLayout))
	for _, c := range p.trail.changes {
		fmt.Fprintf(&b, " batch %d at %s left %d tokens,", c.sequence, c.at.UTC().Format(TimeLayout), f.tokensAfter(p, c))
	}
	fmt.Fprintf(&b, " and the latest is %d", p.worker.sequence-1)
	if e := p.worker.engine; e != nil {
		for _, connection := range describeConnections(e.endpoint) {
			b.WriteString("; " + connection)
		}
	}
	return b.String()
}

// describeConnections searches this process's sockets, because libzmq does not show them. Bytes in the kernel wait for
// the node or the network. An empty socket that has sent nothing since a batch was published waits for libzmq.
func describeConnections(endpoint string) (out []string) {
	bound, _ := netip.ParseAddrPort(strings.TrimPrefix(endpoint, "tcp://"))
	files, _ := os.ReadDir("/proc/self/fd")
	for _, file := range files {
		fd, _ := strconv.Atoi(file.Name())
		local := addressOf(unix.Getsockname(fd))
		peer := addressOf(unix.Getpeername(fd))
		if local != bound || !peer.IsValid() {
			continue
		}
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			out = append(out, fmt.Sprintf("the socket to %v has %d unsent bytes, %d unacknowledged segments and a window of %d, and last sent %d ms ago",
				peer.Addr(), info.Notsent_bytes, info.Unacked, info.Snd_wnd, info.Last_data_sent))
		}
	}
	return out
}

// addressOf returns an invalid address for anything but an IPv4 socket.
func addressOf(address unix.Sockaddr, err error) netip.AddrPort {
	in, ok := address.(*unix.SockaddrInet4)
	if err != nil || !ok {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(netip.AddrFrom4(in.Addr), uint16(in.Port))
}
