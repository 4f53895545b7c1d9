package auth

import (
	"net"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kvcluster/kvcluster/router/auth/authtest"
)

func addressOf(a net.Addr) netip.AddrPort { return unmap(a.(*net.TCPAddr).AddrPort()) }

func clientOf(server net.Conn) tcpSocket {
	return tcpSocket{own: addressOf(server.RemoteAddr()), peer: addressOf(server.LocalAddr())}
}

// mappedClient connects an IPv6 socket to an IPv4 listener, as Java does.
func mappedClient(t *testing.T, l net.Listener) net.Conn {
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	at := addressOf(l.Addr())
	if err := unix.Connect(fd, &unix.SockaddrInet6{Addr: at.Addr().As16(), Port: int(at.Port())}); err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return server
}

func TestOwnerOfASocket(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	const none = -1
	self := os.Geteuid()
	foreign := authtest.Foreign(t)
	type lookup struct {
		socket tcpSocket
		want   int
	}
	cases := map[string]lookup{
		"IPv4":                                   {clientOf(authtest.Own(t)), self},
		"a closed socket":                        {clientOf(foreign["a closed socket"]), none},
		"a listener":                             {tcpSocket{addressOf(l.Addr()), netip.MustParseAddrPort("0.0.0.0:0")}, self},
		"a port that a listener has taken since": {tcpSocket{addressOf(l.Addr()), netip.MustParseAddrPort("127.0.0.1:9")}, none},
	}
	if other := foreign["another user"]; other != nil {
		cases["another user"] = lookup{clientOf(other), 1234}
	}
	if ipv6, err := net.Listen("tcp", "[::1]:0"); err == nil { // many containers have none
		ipv6.Close()
		_, server := authtest.Connect(t, "::1", self)
		cases["IPv6"] = lookup{clientOf(server), self}
		cases["mapped addresses"] = lookup{clientOf(mappedClient(t, l)), self}
	}
	_, noNetlink := cases["IPv4"].socket.ownerByNetlink()
	for name, c := range cases {
		methods := map[string]func() (uint32, error){"/proc": c.socket.ownerByProc}
		if noNetlink == nil {
			methods["netlink"] = c.socket.ownerByNetlink
		}
		for method, owner := range methods {
			if uid, err := owner(); (err != nil) != (c.want == none) || err == nil && int(uid) != c.want {
				t.Errorf("%s by %s: user %d, %v; want %d", name, method, uid, err, c.want)
			}
		}
		if err := CheckPeerUser(c.socket.peer, c.socket.own); (err == nil) != (c.want == self) {
			t.Errorf("%s: %v", name, err)
		}
	}
	t.Logf("%d cases; netlink's error: %v", len(cases), noNetlink)
}
