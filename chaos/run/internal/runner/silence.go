package runner

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// relay stands in front of a replay endpoint. While silent, it completes the ZMTP handshake and
// withholds everything after it, like an engine whose replay thread is blocked.
type relay struct {
	listener net.Listener
	tasks    sync.WaitGroup
	silent   atomic.Bool
	withheld atomic.Int64 // connections whose response was discarded
}

func newRelay(endpoint string) (*relay, error) {
	target := strings.TrimPrefix(endpoint, "tcp://")
	host, _, err := net.SplitHostPort(target)
	if err != nil {
		return nil, err
	}
	r := &relay{}
	if r.listener, err = net.Listen("tcp", net.JoinHostPort(host, "0")); err != nil {
		return nil, err
	}
	r.tasks.Go(func() {
		for {
			node, err := r.listener.Accept()
			if err != nil {
				return
			}
			r.tasks.Go(func() { r.serve(node, target) })
		}
	})
	return r, nil
}

func (r *relay) endpoint() string { return "tcp://" + r.listener.Addr().String() }

// close returns when all connections have ended, so the engine must close first.
func (r *relay) close() error {
	defer r.tasks.Wait()
	return r.listener.Close()
}

func (r *relay) serve(node net.Conn, target string) {
	defer node.Close()
	engine, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer engine.Close()
	r.tasks.Go(func() {
		_, _ = io.Copy(engine, node)
		_ = engine.Close()
	})
	// The handshake is a greeting and a short READY command, whose second byte is its length.
	const greeting = 64
	var head [greeting + 2]byte
	if _, err := io.ReadFull(io.TeeReader(engine, node), head[:]); err != nil {
		return
	}
	if _, err := io.CopyN(node, engine, int64(head[greeting+1])); err != nil {
		return
	}
	if !r.silent.Load() {
		_, _ = io.Copy(node, engine)
	} else if n, _ := io.CopyN(io.Discard, engine, 1); n > 0 {
		r.withheld.Add(1)
		_, _ = io.Copy(io.Discard, engine)
	}
}

// Unanswered returns the number of replay requests that silent endpoints have received.
func (t *traffic) Unanswered() (requests int64) {
	for _, e := range t.engines {
		if e.relay != nil {
			requests += e.relay.withheld.Load()
		}
	}
	return requests
}

// SilenceReplay makes one worker's replay endpoint silent until restore is called, and breaks the
// worker's subscriptions so that a node needs that endpoint. The engine keeps its cache.
func (t *traffic) SilenceReplay() (worker string, restore func(), err error) {
	e := t.engines[silenceable]
	e.relay.silent.Store(true)
	return t.h.Workers[silenceable].Name, func() { e.relay.silent.Store(false) }, disconnect(e.Endpoint().Publish)
}

// disconnect shuts down the connections that this process has accepted at an endpoint. libzmq has
// no call for that which keeps the socket bound.
func disconnect(endpoint string) error {
	at, err := netip.ParseAddrPort(strings.TrimPrefix(endpoint, "tcp://"))
	if err != nil {
		return err
	}
	files, err := os.ReadDir("/proc/self/fd")
	broken := 0
	for _, f := range files {
		fd, _ := strconv.Atoi(f.Name())
		local, _ := unix.Getsockname(fd)
		if a, ok := local.(*unix.SockaddrInet4); !ok || netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)) != at {
			continue
		}
		if _, err := unix.Getpeername(fd); err == nil && unix.Shutdown(fd, unix.SHUT_RDWR) == nil {
			broken++
		}
	}
	if broken == 0 {
		return errors.Join(err, fmt.Errorf("disconnect %s: no node is subscribed", endpoint))
	}
	return nil
}
