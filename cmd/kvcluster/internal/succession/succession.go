// Package succession lets the next process of a router start while the previous one still finishes its responses.
//
// The processes of one router share an abstract Unix socket, the rendezvous. A starting process connects to it, and
// the previous one accepts as soon as it has been told to stop:
//
//	previous  sends the rendezvous, and the ports that it still has open
//	next      confirms
//	previous  stops, closes its copies of the ports, and says so with its note
//	next      serves; clients have waited in the ports' backlog
//	previous  says when its node has freed its ports and its data directory
//	next      starts its node
//	previous  exits, which ends the connection
//
// A router that nobody has told to stop never accepts, so a second one fails at its ports as any server does.
// Abstract sockets have no permissions, so each side checks that the other belongs to the same user.
//
// launcher.go has the part that systemd needs.
package succession

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/sys/unix"
)

const (
	network = "unixpacket"
	// signalWait is the time in which the previous process must learn that it is to stop.
	signalWait = time.Second
	// peerWait bounds the wait for a process that is known to come: its start during a restart, or its next message.
	peerWait = 10 * time.Second
	// releaseWait exceeds the longest stop of a node, which includes leaving its cluster.
	releaseWait = 20 * time.Minute
	// exitWait exceeds the time that the package's unit allows for a stop.
	exitWait = time.Hour
	// maxMessage and maxSockets are far above what a router sends.
	maxMessage = 4096
	maxSockets = 16
	// maxNote fits the default send buffer of a socket, and holds the drains of over 1,500 engines.
	maxNote = 128 << 10
)

// Port is an address to listen on. The next process gets its socket if it has an equal Port.
type Port struct {
	Flag    string `json:"flag"`
	Address string `json:"address"`
}

// Config describes a router.
type Config struct {
	Name   string // the same for all of its processes; "" = it has no other process
	Ports  []Port
	Listen func(flag, address string) (net.Listener, error)
	// Restart is closed when a supervisor is about to start the next process. This one serves until then. It may be nil.
	Restart <-chan struct{}
	Log     *slog.Logger
}

// Process is this process's turn to be the router. It is safe for concurrent use.
type Process struct {
	cfg        Config
	ctx        context.Context
	stop       context.CancelFunc
	listeners  map[Port]net.Listener // immutable after Begin
	rendezvous *net.UnixListener     // nil without one
	previous   chan struct{}         // closed once no earlier process holds anything
	exited     chan struct{}         // closed once the previous process has exited
	tookOver   bool
	note       atomic.Value // a []byte
	replaced   chan struct{}
	yielded    chan struct{}
	yieldOnce  sync.Once
	offering   sync.WaitGroup
}

// Begin opens the ports, or takes them from the previous process. Call Release afterwards.
func Begin(ctx context.Context, cfg Config) (*Process, error) {
	p := &Process{
		cfg:       cfg,
		listeners: map[Port]net.Listener{},
		previous:  make(chan struct{}),
		exited:    make(chan struct{}),
		replaced:  make(chan struct{}),
		yielded:   make(chan struct{}),
	}
	p.ctx, p.stop = context.WithCancel(ctx)
	if cfg.Name != "" {
		p.meetPrevious(&net.UnixAddr{Name: fmt.Sprintf("@kvcluster/%d/%x", os.Geteuid(), xxh3.HashString(cfg.Name))})
	}
	if !p.tookOver {
		close(p.previous)
		close(p.exited)
	}
	for _, port := range cfg.Ports {
		if p.listeners[port] != nil {
			continue
		}
		l, err := cfg.Listen(port.Flag, port.Address)
		if err != nil {
			p.Release()
			return nil, err
		}
		p.listeners[port] = l
	}
	go p.awaitRestart()
	if p.rendezvous != nil {
		p.offering.Go(p.offer)
	}
	return p, nil
}

// Context ends with that of Begin, or when the next process has the ports.
func (p *Process) Context() context.Context { return p.ctx }

// Listener returns nil if no Port has the flag.
func (p *Process) Listener(flag string) net.Listener {
	for port, l := range p.listeners {
		if port.Flag == flag {
			return l
		}
	}
	return nil
}

// TookOver reports whether a previous process was still there.
func (p *Process) TookOver() bool { return p.tookOver }

// Note returns what the next process will get: the previous one's note until SetNote is called, or nil.
func (p *Process) Note() []byte {
	note, _ := p.note.Load().([]byte)
	return note
}

// SetNote sets the next process's Note. A note of more than maxNote bytes is dropped.
func (p *Process) SetNote(note []byte) {
	if len(note) > maxNote {
		note = nil
	}
	p.note.Store(note)
}

// Previous is closed once no earlier process runs its node.
func (p *Process) Previous() <-chan struct{} { return p.previous }

// AwaitPreviousExit returns once the previous process has exited, if there was one.
func (p *Process) AwaitPreviousExit() { <-p.exited }

// Replaced is closed when the next process has the ports, before that ends Context.
func (p *Process) Replaced() <-chan struct{} { return p.replaced }

// ClosePorts closes this process's copy of each port.
func (p *Process) ClosePorts() {
	for _, l := range p.listeners {
		l.Close()
	}
}

// Yield closes the ports, and lets the next process start its node. That process still gets the note until Release.
func (p *Process) Yield() {
	p.stop()
	p.ClosePorts()
	<-p.previous // the next process knows only this one
	p.yieldOnce.Do(func() { close(p.yielded) })
}

// Release yields, and closes the rendezvous. Call it when this process's node has stopped. It may be called again.
func (p *Process) Release() {
	p.Yield()
	if p.rendezvous != nil {
		p.rendezvous.Close()
	}
	p.offering.Wait()
}

// meetPrevious takes over from the previous process, or else opens the rendezvous.
func (p *Process) meetPrevious(at *net.UnixAddr) {
	if conn, err := net.DialUnix(network, nil, at); err == nil {
		if err = p.takeOver(conn); err == nil {
			p.tookOver = true
			p.cfg.Log.Info("taking over from the previous process")
			go p.followPrevious(conn)
			return
		}
		p.cfg.Log.Debug("no previous process has handed over", "error", err)
		conn.Close()
	}
	if p.rendezvous == nil {
		p.rendezvous, _ = net.ListenUnix(network, at) // a running router has it, and its ports too
	}
}

func (p *Process) followPrevious(conn *net.UnixConn) {
	_ = receiveByte(conn, releaseWait) // a process that has died holds nothing either
	close(p.previous)
	awaitEnd(conn)
	close(p.exited)
}

func (p *Process) takeOver(conn *net.UnixConn) error {
	if err := checkUser(conn); err != nil {
		return err
	}
	wait := signalWait
	if p.cfg.Restart != nil { // the supervisor has stopped the previous process, which may still be starting
		wait = peerWait
	}
	ports, sockets, err := receiveSockets(conn, wait)
	if err != nil {
		return err
	}
	p.rendezvous, _ = sockets[0].(*net.UnixListener)
	for i, port := range ports {
		if slices.Contains(p.cfg.Ports, port) {
			p.listeners[port] = sockets[i+1]
		} else {
			sockets[i+1].Close()
		}
	}
	if _, err := conn.Write([]byte{0}); err != nil {
		return err
	}
	message := make([]byte, 1+maxNote)
	_ = conn.SetReadDeadline(time.Now().Add(peerWait)) // the read fails too
	n, err := conn.Read(message)
	if err != nil {
		return err
	}
	p.SetNote(message[1:n])
	return nil
}

// awaitRestart stops this process if the announced one does not come.
func (p *Process) awaitRestart() {
	select {
	case <-p.ctx.Done():
		return
	case <-p.cfg.Restart:
	}
	select {
	case <-p.ctx.Done():
	case <-time.After(peerWait):
		p.cfg.Log.Warn("stopping, although no next process has taken over; see its log", "after", peerWait)
		p.stop()
	}
}

// offer serves the rendezvous from the order to stop until one process has taken over.
func (p *Process) offer() {
	select {
	case <-p.ctx.Done():
	case <-p.cfg.Restart:
	}
	for {
		conn, err := p.rendezvous.AcceptUnix()
		if err != nil {
			return
		}
		if err := p.handOver(conn); err != nil { // as for a process that has given up in the backlog
			p.cfg.Log.Debug("a next process has not taken over", "error", err)
			conn.Close()
			continue
		}
		<-p.yielded
		_, _ = conn.Write([]byte{0}) // fails only if the next process has ended
		go awaitEnd(conn)
		return
	}
}

// awaitEnd keeps a connection open until one of its two processes exits.
func awaitEnd(conn *net.UnixConn) {
	defer conn.Close()
	_ = receiveByte(conn, exitWait) // only the end of the connection comes
}

func (p *Process) handOver(conn *net.UnixConn) error {
	if err := checkUser(conn); err != nil {
		return err
	}
	if err := p.sendSockets(conn); err != nil {
		return err
	}
	if err := receiveByte(conn, peerWait); err != nil {
		return err
	}
	close(p.replaced)
	p.stop()
	p.ClosePorts()
	p.rendezvous.Close()
	_, _ = conn.Write(append([]byte{0}, p.Note()...)) // fails only if the next process has ended
	return nil
}

// sendSockets sends the rendezvous, and then the open ports.
func (p *Process) sendSockets(conn *net.UnixConn) error {
	rendezvous, err := duplicate(p.rendezvous)
	if err != nil {
		return err
	}
	descriptors := []int{rendezvous}
	var ports []Port
	for port, l := range p.listeners {
		if fd, err := duplicate(l.(syscall.Conn)); err == nil {
			descriptors = append(descriptors, fd)
			ports = append(ports, port)
		}
	}
	message, _ := json.Marshal(ports) // strings cannot fail
	_, _, err = conn.WriteMsgUnix(message, unix.UnixRights(descriptors...), nil)
	for _, fd := range descriptors {
		unix.Close(fd)
	}
	return err
}

// receiveSockets returns what sendSockets has sent.
func receiveSockets(conn *net.UnixConn, wait time.Duration) (ports []Port, sockets []net.Listener, err error) {
	message := make([]byte, maxMessage)
	control := make([]byte, unix.CmsgSpace(4*maxSockets))
	_ = conn.SetReadDeadline(time.Now().Add(wait)) // the read fails too
	n, controlBytes, _, _, err := conn.ReadMsgUnix(message, control)
	if err != nil {
		return nil, nil, err
	}
	header, data, _, err := unix.ParseOneSocketControlMessage(control[:max(controlBytes, unix.SizeofCmsghdr)])
	if err != nil {
		return nil, nil, err
	}
	descriptors, err := unix.ParseUnixRights(&unix.SocketControlMessage{Header: header, Data: data})
	for _, fd := range descriptors {
		file := os.NewFile(uintptr(fd), "port")
		if l, err := net.FileListener(file); err == nil {
			sockets = append(sockets, l)
		}
		file.Close()
	}
	err = errors.Join(err, json.Unmarshal(message[:n], &ports))
	if err == nil && len(sockets) != len(ports)+1 {
		err = fmt.Errorf("received %d sockets for %d ports", len(sockets), len(ports))
	}
	if err != nil {
		for _, l := range sockets {
			l.Close()
		}
	}
	return ports, sockets, err
}

func receiveByte(conn *net.UnixConn, wait time.Duration) error {
	_ = conn.SetReadDeadline(time.Now().Add(wait)) // the read fails too
	_, err := io.ReadFull(conn, make([]byte, 1))
	return err
}

// duplicate does not use a listener's File, whose descriptor would make all copies of the socket blocking.
func duplicate(socket syscall.Conn) (copied int, err error) {
	err = withDescriptor(socket, func(fd int) error {
		copied, err = unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		return err
	})
	return copied, err
}

func checkUser(conn *net.UnixConn) error {
	return withDescriptor(conn, func(fd int) error {
		peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil && int(peer.Uid) != os.Geteuid() {
			return fmt.Errorf("process %d belongs to the user %d", peer.Pid, peer.Uid)
		}
		return err
	})
}

func withDescriptor(socket syscall.Conn, use func(fd int) error) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	errClosed := raw.Control(func(fd uintptr) { err = use(int(fd)) })
	return errors.Join(errClosed, err)
}
