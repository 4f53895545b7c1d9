// Package peers tells a member's components which nodes exist and are alive, and carries their RPCs.
package peers

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvcluster/kvcluster/cluster/gossip"
	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport/link"
)

// Gossip is the part of a member's gossip that a Directory reads.
type Gossip interface {
	Peers() []gossip.Peer
}

// Deps holds the dependencies of a Directory. All are required.
type Deps struct {
	Self      string
	ClusterID string
	Gossip    Gossip
	Hub       *link.Hub
	View      func() *state.View // not called before the Raft log is open
	Log       *slog.Logger
}

// Directory is this node's knowledge of the others. It is safe for concurrent use, except for Refresh.
type Directory struct {
	deps      Deps
	handlers  sync.Map                        // link.CallHandler by method, for calls to this node itself
	available atomic.Pointer[map[string]bool] // by name; see Available
	addresses map[string]string               // the hub's peers; used only by Refresh
}

// New returns a Directory in which no node is available until Refresh.
func New(deps Deps) *Directory {
	d := &Directory{deps: deps}
	d.available.Store(&map[string]bool{})
	return d
}

// Self returns this node's name.
func (d *Directory) Self() string { return d.deps.Self }

// View returns the replicated state as this node has applied it.
func (d *Directory) View() *state.View { return d.deps.View() }

// OwnRecord returns this node's entry in the view, or a zero one.
func (d *Directory) OwnRecord() state.Member {
	self, _ := d.View().Member(d.Self())
	return self
}

// Others returns all members but this node.
func (d *Directory) Others() []state.Member {
	members := slices.Clone(d.View().Members)
	return slices.DeleteFunc(members, func(m state.Member) bool { return m.Name == d.Self() })
}

// Alive reports whether a node is alive in gossip.
func (d *Directory) Alive(name string) bool {
	return slices.ContainsFunc(d.deps.Gossip.Peers(), func(p gossip.Peer) bool { return p.Name == name && p.Alive })
}

// AliveFor returns how long gossip has had a node as alive, or 0 if it is not.
func (d *Directory) AliveFor(name string) time.Duration {
	for _, p := range d.deps.Gossip.Peers() {
		if p.Name == name && p.Alive {
			return time.Since(p.Since)
		}
	}
	return 0
}

// DeadSince reports whether a node is not alive in gossip, and since when. The time is zero if gossip has never seen it.
func (d *Directory) DeadSince(name string) (died time.Time, dead bool) {
	for _, p := range d.deps.Gossip.Peers() {
		if p.Name != name {
			continue
		}
		if p.Alive {
			return time.Time{}, false
		}
		died = p.Since
	}
	return died, true
}

// Available is a cached version of Alive that is cheap enough for every read. It is also false for
// another member that is stuck or isolated by a quarantine.
func (d *Directory) Available(name string) bool { return (*d.available.Load())[name] }

// Restarted returns the names of the members whose process in gossip is not the one in the view.
func (d *Directory) Restarted() (names []string) {
	members := d.View().Members
	for _, p := range d.deps.Gossip.Peers() {
		for _, m := range members {
			if p.Alive && p.ServerID == m.ServerID && p.Boot != m.Boot {
				names = append(names, m.Name)
			}
		}
	}
	return names
}

// Refresh follows a change of gossip or of the view. It returns the nodes whose links it has removed.
func (d *Directory) Refresh() (removed []string) {
	d.refreshAvailable()
	addresses := d.linkAddresses()
	if maps.Equal(addresses, d.addresses) {
		return nil
	}
	if err := d.deps.Hub.SetPeers(addresses); err != nil {
		d.deps.Log.Warn("links to some nodes cannot be made", "error", err)
	}
	for name := range d.addresses {
		if addresses[name] == "" {
			removed = append(removed, name)
		}
	}
	d.addresses = addresses
	return removed
}

func (d *Directory) refreshAvailable() {
	v := d.View()
	available := map[string]bool{}
	for _, p := range d.deps.Gossip.Peers() {
		m, _ := v.Member(p.Name)
		inService := m.Stuck == "" && !m.Quarantine.Isolated()
		if p.Alive && (inService || p.Name == d.Self()) {
			available[p.Name] = true
		}
	}
	d.available.Store(&available)
}

// linkAddresses returns the other nodes' link addresses by name. Peers from gossip are included, because a joining
// node needs links before it is admitted. Their addresses take precedence, because they are newer than the log's.
func (d *Directory) linkAddresses() map[string]string {
	addresses := map[string]string{}
	for _, m := range d.Others() {
		if m.Link != "" {
			addresses[m.Name] = m.Link
		}
	}
	for _, p := range d.deps.Gossip.Peers() {
		if p.Name == d.Self() || p.Link == "" || !p.Alive {
			continue
		}
		if p.ClusterID == "" || p.ClusterID == d.deps.ClusterID {
			addresses[p.Name] = p.Link
		}
	}
	return addresses
}
