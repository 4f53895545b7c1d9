package sim

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/member"
)

// detect is how long gossip takes to report an unreachable node dead.
const detect = time.Second

// fakeGossip simulates gossip for all nodes. A node is alive while it is reachable, directly or through
// other nodes, and dead once it has been unreachable for the duration detect.
type fakeGossip struct {
	net *network
	mu  struct {
		sync.Mutex
		metas     map[string]gossip.Meta     // of the latest process, by node name
		endpoints map[string]*gossipEndpoint // the same
		running   map[string]bool
		left      map[string]bool    // nodes that have announced their shutdown
		lost      map[pair]time.Time // since when pair.to has been unreachable from pair.from
		watch     []chan struct{}    // signaled when the peers may have changed
	}
}

func newFakeGossip(net *network) *fakeGossip {
	r := &fakeGossip{net: net}
	r.mu.metas, r.mu.running, r.mu.left, r.mu.lost = map[string]gossip.Meta{}, map[string]bool{}, map[string]bool{}, map[pair]time.Time{}
	r.mu.endpoints = map[string]*gossipEndpoint{}
	return r
}

// begin adds a starting process and returns its gossip endpoint.
func (r *fakeGossip) begin(m gossip.Meta) *gossipEndpoint {
	g := &gossipEndpoint{all: r, name: m.Name}
	r.mu.Lock()
	r.mu.endpoints[m.Name] = g
	r.mu.metas[m.Name], r.mu.running[m.Name], r.mu.left[m.Name] = m, true, false
	for p := range r.mu.lost {
		if p.from == m.Name || p.to == m.Name {
			delete(r.mu.lost, p)
		}
	}
	r.mu.Unlock()
	r.update()
	return g
}

// leave makes all other nodes see a process as dead immediately.
func (r *fakeGossip) leave(name string) {
	r.mu.Lock()
	if r.mu.running[name] {
		r.mu.left[name] = true
		for other := range r.mu.metas {
			if other != name {
				r.mu.lost[pair{other, name}] = time.Now().Add(-detect)
			}
		}
	}
	r.mu.Unlock()
	r.update()
}

func (r *fakeGossip) hasLeft(name string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.left[name]
}

// end makes a process unreachable. The process itself sees all others as dead immediately.
func (r *fakeGossip) end(name string) {
	r.mu.Lock()
	r.mu.running[name] = false
	for other := range r.mu.metas {
		if other != name {
			r.mu.lost[pair{name, other}] = time.Now().Add(-detect)
		}
	}
	r.mu.Unlock()
	r.update()
}

// update records which nodes have become unreachable. It wakes the watchers now and again after detect.
func (r *fakeGossip) update() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for a := range r.mu.metas {
		reached := r.reachedLocked(a)
		for b := range r.mu.metas {
			p := pair{a, b}
			if reached[b] {
				delete(r.mu.lost, p)
			} else if _, known := r.mu.lost[p]; !known {
				r.mu.lost[p] = now
			}
		}
	}
	r.wakeLocked()
	time.AfterFunc(detect, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.wakeLocked()
	})
}

func (r *fakeGossip) wakeLocked() {
	for _, ch := range r.mu.watch {
		select {
		case ch <- struct{}{}:
		default:
		}
	}
}

// reachedLocked returns the nodes that from can reach, directly or through other nodes.
func (r *fakeGossip) reachedLocked(from string) map[string]bool {
	reached, next := map[string]bool{from: true}, []string{from}
	for len(next) > 0 {
		a := next[0]
		next = next[1:]
		for b := range r.mu.metas {
			if !reached[b] && !r.mu.left[b] && r.mu.running[a] && r.mu.running[b] && r.net.open(a, b, planeGossip) && r.net.open(b, a, planeGossip) {
				reached[b] = true
				next = append(next, b)
			}
		}
	}
	return reached
}

// gossipEndpoint implements member.Gossip for one process.
type gossipEndpoint struct {
	all   *fakeGossip
	name  string
	vouch atomic.Pointer[func(name string) bool]
}

var _ member.Gossip = (*gossipEndpoint)(nil)

// Peers implements member.Gossip.
func (g *gossipEndpoint) Peers() []gossip.Peer {
	peers := g.probed()
	vouch := g.vouch.Load()
	for i, p := range peers {
		if !p.Alive && vouch != nil && !g.all.hasLeft(p.Name) {
			peers[i].Alive = (*vouch)(p.Name)
		}
	}
	return peers
}

// Vouch implements member.Gossip.
func (g *gossipEndpoint) Vouch(alive func(name string) bool) { g.vouch.Store(&alive) }

// Incompatibility implements member.Gossip. Only status reports show it.
func (g *gossipEndpoint) Incompatibility() error { return nil }

// probed returns the peers as the probes alone show them.
func (g *gossipEndpoint) probed() []gossip.Peer {
	r := g.all
	r.mu.Lock()
	defer r.mu.Unlock()
	var out []gossip.Peer
	for name, m := range r.mu.metas {
		since, lost := r.mu.lost[pair{g.name, name}]
		out = append(out, gossip.Peer{
			Meta: m, Address: name + ":7946", Alive: !lost || time.Since(since) < detect, Since: since.Add(detect),
		})
	}
	slices.SortFunc(out, func(a, b gossip.Peer) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// Watch implements member.Gossip.
func (g *gossipEndpoint) Watch() <-chan struct{} {
	ch := make(chan struct{}, 1)
	g.all.mu.Lock()
	defer g.all.mu.Unlock()
	g.all.mu.watch = append(g.all.mu.watch, ch)
	return ch
}

// Meta implements member.Gossip.
func (g *gossipEndpoint) Meta() gossip.Meta {
	g.all.mu.Lock()
	defer g.all.mu.Unlock()
	return g.all.mu.metas[g.name]
}

// SetMeta implements member.Gossip.
func (g *gossipEndpoint) SetMeta(m gossip.Meta) error {
	g.all.mu.Lock()
	defer g.all.mu.Unlock()
	if now := g.all.mu.metas[g.name]; now.Boot == m.Boot {
		g.all.mu.metas[g.name] = m
		g.all.wakeLocked()
	}
	return nil
}

// Leave implements member.Gossip.
func (g *gossipEndpoint) Leave(time.Duration) error {
	g.all.leave(g.name)
	return nil
}
