package gossip

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Peer is a node as gossip sees it.
type Peer struct {
	Meta
	Address string // host:port of its gossip port
	Alive   bool
	Since   time.Time // when Alive last changed

	exited bool // its port refuses connections, so it is not merely slow
}

// maxDead bounds the dead nodes that are remembered.
const maxDead = 1024

// table holds the known processes of all nodes. Its lock is taken under memberlist's, so nothing may block
// while holding it.
type table struct {
	self  string        // memberlist's name for this process; immutable
	dirty chan struct{} // signals notifyChanges that the table has changed; capacity 1

	mu struct {
		sync.Mutex
		meta      Meta                   // this node's metadata
		packed    []byte                 // meta in wire form
		cluster   string                 // this node's cluster ID; "" = none yet
		processes map[string]*Peer       // live and dead processes, by memberlist name
		foreign   map[string]ForeignNode // foreign nodes, by server ID
		watchers  []chan struct{}        // signaled after each batch of changes; capacity 1 each
	}
	vouch atomic.Pointer[func(name string) bool] // see Gossip.Vouch
}

func newTable(self string) *table {
	t := &table{self: self, dirty: make(chan struct{}, 1)}
	t.mu.processes, t.mu.foreign = map[string]*Peer{}, map[string]ForeignNode{}
	return t
}

func (t *table) watch() chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	ch := make(chan struct{}, 1)
	t.mu.watchers = append(t.mu.watchers, ch)
	return ch
}

func (t *table) setMeta(m Meta, cluster string) {
	packed, err := m.Pack()
	if err != nil {
		return // checked by New and SetMeta
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.meta, t.mu.packed, t.mu.cluster = m, packed, cluster
}

func (t *table) packed() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.packed
}

func (t *table) own() (m Meta, cluster string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.meta, t.mu.cluster
}

// set records a process as alive.
func (t *table) set(name string, m Meta, address string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.mu.processes[name]
	if p == nil || !p.Alive {
		p = &Peer{Since: time.Now()}
		t.mu.processes[name] = p
	}
	p.Meta, p.Address, p.Alive = m, address, true
	t.trimLocked()
	t.markDirty()
}

// markDead records that a process has died or left.
func (t *table) markDead(name string, exited bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.mu.processes[name]; p != nil && p.Alive {
		p.Alive, p.Since, p.exited = false, time.Now(), exited
		t.trimLocked()
		t.markDirty()
	}
}

// markDirty schedules a notification of the watchers. notifyChanges batches these.
func (t *table) markDirty() {
	select {
	case t.dirty <- struct{}{}:
	default:
	}
}

// notifyWatchers signals every watcher without blocking.
func (t *table) notifyWatchers() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ch := range t.mu.watchers {
		select {
		case ch <- struct{}{}:
		default:
		}
	}
}

// trimLocked deletes dead processes that another process of the same node supersedes, and the oldest dead ones
// beyond maxDead.
func (t *table) trimLocked() {
	best := t.bestLocked()
	var dead []string
	for name, p := range t.mu.processes {
		switch {
		case p.Alive:
		case best[p.ServerID] != p:
			delete(t.mu.processes, name)
		default:
			dead = append(dead, name)
		}
	}
	if len(dead) <= maxDead {
		return
	}
	slices.SortFunc(dead, func(a, b string) int { return t.mu.processes[a].Since.Compare(t.mu.processes[b].Since) })
	for _, name := range dead[:len(dead)-maxDead] {
		delete(t.mu.processes, name)
	}
}

// bestLocked returns the process that represents each server ID: a live one if possible, then the newest.
func (t *table) bestLocked() map[string]*Peer {
	best := map[string]*Peer{}
	for _, p := range t.mu.processes {
		if b := best[p.ServerID]; b == nil || better(p, b) {
			best[p.ServerID] = p
		}
	}
	return best
}

func better(a, b *Peer) bool {
	if a.Alive != b.Alive {
		return a.Alive
	}
	if c := cmp.Compare(a.Started, b.Started); c != 0 {
		return c > 0
	}
	if c := a.Since.Compare(b.Since); c != 0 {
		return c > 0
	}
	return a.Boot > b.Boot
}

// peers returns one Peer per server ID, sorted by name.
func (t *table) peers() []Peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []Peer
	for _, p := range t.bestLocked() {
		out = append(out, *p)
	}
	slices.SortFunc(out, func(a, b Peer) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.ServerID, b.ServerID))
	})
	return out
}

// living returns the addresses of all other live processes, by memberlist name.
func (t *table) living() map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := map[string]string{}
	for name, p := range t.mu.processes {
		if p.Alive && name != t.self {
			out[name] = p.Address
		}
	}
	return out
}

// deadFor returns how long a process has been dead, or 0 if it is alive or unknown.
func (t *table) deadFor(name string) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.mu.processes[name]; p != nil && !p.Alive {
		return time.Since(p.Since)
	}
	return 0
}

// countRecent returns the cluster size as memberlist counts it: processes that are alive or died within d.
func (t *table) countRecent(d time.Duration) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.mu.processes {
		if p.Alive || time.Since(p.Since) < d {
			n++
		}
	}
	return n
}

// rivals returns the live processes other than m that have m's name or server ID.
func (t *table) rivals(m Meta) []Peer {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []Peer
	for _, p := range t.mu.processes {
		sameNode := p.ServerID == m.ServerID
		if p.Alive && (sameNode && p.Boot != m.Boot || !sameNode && p.Name == m.Name) {
			out = append(out, *p)
		}
	}
	slices.SortFunc(out, func(a, b Peer) int { return strings.Compare(a.Address, b.Address) })
	return out
}

// Peers returns all known nodes, including this one, sorted by name, with one Peer per ServerID. Up to maxDead
// dead nodes stay in the list.
func (g *Gossip) Peers() []Peer {
	peers := g.table.peers()
	if vouch := g.table.vouch.Load(); vouch != nil {
		for i, p := range peers {
			peers[i].Alive = p.Alive || !p.exited && (*vouch)(p.Name)
		}
	}
	return peers
}

// Vouch makes Peers report a node that has failed its probes as alive while alive returns true. A full network
// drops probes, but still carries other traffic. Changes of the result are not signaled.
func (g *Gossip) Vouch(alive func(name string) bool) { g.table.vouch.Store(&alive) }

// Watch returns a new channel that receives a value after each batch of changes to Peers. It lasts as long as the Gossip.
func (g *Gossip) Watch() <-chan struct{} { return g.table.watch() }
