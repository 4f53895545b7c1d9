package member

import (
	"context"
	"maps"
	"time"

	"github.com/kvcluster/kvcluster/cluster/state"
	"github.com/kvcluster/kvcluster/transport"
)

// peersEvery is the interval at which the peers are refreshed in the absence of change signals.
const peersEvery = time.Second

// followPeers keeps the hub's peers in step with the log and gossip. Peers from gossip are included
// because a joining node needs links before it is admitted.
func (m *Member) followPeers(ctx context.Context) error {
	changed := m.deps.Gossip.Watch()
	views := m.views()
	var last map[string]string
	for {
		m.updateLiveNodes()
		m.announceProtocols()
		now := m.linkPeers()
		if !maps.Equal(now, last) {
			if err := m.hub.SetPeers(now); err != nil {
				m.log.Warn("links to some nodes cannot be made", "error", err)
			}
			for name := range last {
				if _, still := now[name]; !still {
					m.owner.Forget(name)
				}
			}
			last = now
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-views:
		case <-time.After(transport.UntilTogether(time.Now(), peersEvery)):
		}
	}
}

// linkPeers returns the other nodes' link addresses by name. A live node's address in gossip takes
// precedence, because it is newer than the one in the log.
func (m *Member) linkPeers() map[string]string {
	out := map[string]string{}
	for _, x := range m.control.View().Members {
		if x.Name != m.cfg.Self.Name && x.Link != "" {
			out[x.Name] = x.Link
		}
	}
	for _, p := range m.deps.Gossip.Peers() {
		if p.Name == m.cfg.Self.Name || p.Link == "" || !p.Alive {
			continue
		}
		if p.ClusterID == "" || p.ClusterID == m.cfg.ClusterID {
			out[p.Name] = p.Link
		}
	}
	return out
}

// views returns a channel that signals new views. Signals are coalesced.
func (m *Member) views() <-chan struct{} {
	ch := make(chan struct{}, 1)
	m.control.Subscribe(func(*state.View) {
		select {
		case ch <- struct{}{}:
		default:
		}
	})
	return ch
}
