package auth

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// CheckPeerUser returns nil if the other end of a TCP connection is an open socket of root or of this process's user,
// in this network namespace. Those two can read the process's secrets anyway.
func CheckPeerUser(local, remote netip.AddrPort) error {
	uid, err := tcpSocket{own: unmap(remote), peer: unmap(local)}.owner()
	if self := uint32(os.Geteuid()); err == nil && uid != 0 && uid != self {
		return fmt.Errorf("the caller is user %d, and neither root nor this process's user %d", uid, self)
	}
	return err
}

// CheckListenerUser returns nil if this process's user listens at an address. The two ends then pass each other's
// CheckPeerUser. A connection has no owner until it is accepted, so a client must check the listener instead.
func CheckListenerUser(at netip.AddrPort) error {
	at = unmap(at)
	unspecified := netip.IPv6Unspecified()
	if at.Addr().Is4() {
		unspecified = netip.IPv4Unspecified()
	}
	uid, err := tcpSocket{own: at, peer: netip.AddrPortFrom(unspecified, 0)}.owner()
	if self := uint32(os.Geteuid()); err == nil && uid != self {
		return fmt.Errorf("the listener belongs to user %d, and this process to user %d", uid, self)
	}
	return err
}

func (s tcpSocket) owner() (uid uint32, err error) {
	uid, err = s.ownerByNetlink()
	if err != nil { // some kernels and sandboxes lack that interface
		uid, err = s.ownerByProc()
	}
	if err == nil && uid == overflowUID && !mapsAllUsers() {
		err = errors.New("it may be outside this user namespace")
	}
	if err != nil {
		return 0, fmt.Errorf("the peer's user is unknown (%w)", err)
	}
	return uid, nil
}

// overflowUID is what the kernel reports for every user that this process's user namespace does not map.
const overflowUID = 65534

var mapsAllUsers = sync.OnceValue(func() bool {
	text, _ := os.ReadFile("/proc/self/uid_map") // in doubt, it does not
	return slices.Equal(strings.Fields(string(text)), []string{"0", "0", "4294967295"})
})

// tcpSocket identifies a socket by its two ends. The peer of a listener is unspecified, with port 0.
type tcpSocket struct{ own, peer netip.AddrPort }

func unmap(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}

// errNoSocket also stands for a socket that its process has closed. The kernel keeps such a one for a while,
// without an inode, and may report it as root's. A caller could otherwise send a request and close at once.
var errNoSocket = errors.New("no open socket of this machine has that address")

// socketID is inet_diag_sockid of linux/inet_diag.h. Its ports and addresses are big-endian.
type socketID struct {
	OwnPort, PeerPort [2]byte
	Own, Peer         [16]byte
	Interface         uint32
	Cookie            [2]uint32
}

// socketRequest is a netlink message with inet_diag_req_v2.
type socketRequest struct {
	Header                          unix.NlMsghdr
	Family, Protocol, Extensions, _ uint8
	States                          uint32
	ID                              socketID
}

// socketResponse is a netlink message with inet_diag_msg.
type socketResponse struct {
	Header                            unix.NlMsghdr
	Family, State, Timer, Retransmits uint8
	ID                                socketID
	Expires, Unread, Unsent           uint32
	UID, Inode                        uint32
}

const allBits = ^uint32(0)

func (s tcpSocket) request() socketRequest {
	r := socketRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP, States: allBits}
	r.Header = unix.NlMsghdr{Len: uint32(binary.Size(r)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST}
	if s.own.Addr().Is4() { // this also finds an IPv6 socket with mapped addresses
		r.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(r.ID.OwnPort[:], s.own.Port())
	binary.BigEndian.PutUint16(r.ID.PeerPort[:], s.peer.Port())
	copy(r.ID.Own[:], s.own.Addr().AsSlice())
	copy(r.ID.Peer[:], s.peer.Addr().AsSlice())
	r.ID.Cookie = [2]uint32{allBits, allBits} // any
	return r
}

// ownerByNetlink looks up one socket, so its cost does not depend on the number of connections. See sock_diag(7).
func (s tcpSocket) ownerByNetlink() (uid uint32, err error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	request := s.request()
	message, _ := binary.Append(nil, binary.NativeEndian, request) // the struct has a fixed size
	if err := unix.Sendto(fd, message, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return 0, err
	}
	message = make([]byte, 1024)
	n, _, err := unix.Recvfrom(fd, message, unix.MSG_DONTWAIT) // the kernel has responded during Sendto
	if err != nil {
		return 0, err
	}
	var response socketResponse
	err = binary.Read(bytes.NewReader(message[:n]), binary.NativeEndian, &response)
	if err != nil || response.Header.Type != unix.SOCK_DIAG_BY_FAMILY {
		return 0, errNoSocket
	}
	// Without such a connection, the kernel responds with a listener on its port.
	if response.ID.PeerPort != request.ID.PeerPort || response.Inode == 0 {
		return 0, errNoSocket
	}
	return response.UID, nil
}

// ownerByProc reads the list of all sockets.
func (s tcpSocket) ownerByProc() (uid uint32, err error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}
	//lint:ignore SA1019 its replacement is netlink, which has just failed
	sockets, err := proc.NetTCP()
	if err != nil {
		return 0, err
	}
	//lint:ignore SA1019 likewise
	ipv6, _ := proc.NetTCP6() // missing on a kernel without IPv6
	for _, x := range append(sockets, ipv6...) {
		found := tcpSocket{own: addrPort(x.LocalAddr, x.LocalPort), peer: addrPort(x.RemAddr, x.RemPort)}
		if found == s && x.Inode != 0 {
			return uint32(x.UID), nil
		}
	}
	return 0, errNoSocket
}

func addrPort(ip net.IP, port uint64) netip.AddrPort {
	return unmap((&net.TCPAddr{IP: ip, Port: int(port)}).AddrPort())
}
