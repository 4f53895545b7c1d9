package transporttest

import (
	"sync"
	"time"

	"github.com/kvcluster/kvcluster/transport"
)

// quantum is the bytes that one connection may queue at a card. Connections with a backlog therefore share
// the card equally, and each delays the others by one quantum.
const quantum = 4096

// Host is one node's view of a Network. Its loops, and the mesh that has its name, share one network card.
// It is safe for concurrent use.
type Host struct {
	*Network
	in, out    wire
	enginesCut bool // see CutEngines; Network.mu guards it
}

// Host returns the host of that name. Its card is unlimited until SetBandwidth.
func (n *Network) Host(name string) *Host {
	h, ok := n.hosts.Load(name)
	if !ok {
		h, _ = n.hosts.LoadOrStore(name, &Host{Network: n})
	}
	return h.(*Host)
}

// NewLoop implements transport.Network.
func (h *Host) NewLoop(name string) (transport.Loop, error) {
	l := newLoop(h.Network, name)
	l.host = h
	return l, nil
}

// SetBandwidth limits each direction of the card, in bytes per second; 0 = unlimited. It also applies to
// the messages that are waiting.
func (h *Host) SetBandwidth(bytesPerSecond int) {
	for _, w := range []*wire{&h.in, &h.out} {
		w.mu.Lock()
		w.rate = bytesPerSecond
		w.mu.Unlock()
	}
}

// BusyFor returns for how long one direction of the card has had bytes waiting without a break, or 0 if both are idle.
func (h *Host) BusyFor() time.Duration { return max(h.in.busyFor(), h.out.busyFor()) }

// CutEngines breaks the connections that the host's loops have made to engines, and prevents new ones while cut is set.
// It affects neither the mesh nor other hosts.
func (h *Host) CutEngines(cut bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.enginesCut == cut {
		return
	}
	h.enginesCut = cut
	for _, a := range h.mu.addresses {
		for _, d := range a.dialers {
			if d.host() != h {
				continue
			}
			if len(d.conns) > 0 {
				d.conns[0].dropLocked()
			}
			h.dialLaterLocked(d)
		}
	}
}

// host returns the host of the end's loop, or nil.
func (e *end) host() *Host {
	if e.sock == nil {
		return nil
	}
	return e.sock.loop.host
}

// Transmit queues bytes at the cards of both hosts, and returns the time until they have passed.
// It lets protocols outside this package share the cards.
func (h *Host) Transmit(to *Host, bytes int) time.Duration {
	return max(h.out.reserve(bytes), to.in.reserve(bytes))
}

// wire is one direction of a card. Its mutex is the innermost lock.
type wire struct {
	mu   sync.Mutex
	rate int       // bytes per second; 0 = unlimited
	free time.Time // when the queued bytes have passed
	busy time.Time // when bytes were last queued after a break
}

func (w *wire) busyFor() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Now().After(w.free) {
		return 0
	}
	return time.Since(w.busy)
}

// reserve queues bytes, and returns the time until they have passed.
func (w *wire) reserve(bytes int) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.rate <= 0 {
		return 0
	}
	now := time.Now()
	if now.After(w.free) {
		w.busy = now
	}
	d := max(w.free.Sub(now), 0) + time.Duration(bytes)*time.Second/time.Duration(w.rate)
	w.free = now.Add(d)
	return d
}
