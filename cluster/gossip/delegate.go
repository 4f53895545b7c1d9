package gossip

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate implements memberlist's callbacks. Most run under memberlist's lock: see the package's invariants.
type delegate struct{ g *Gossip }

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte { return d.g.table.packed() }

// NotifyMsg implements memberlist.Delegate. No application messages use gossip.
func (d *delegate) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (d *delegate) MergeRemoteState([]byte, bool) {}

var errNotOurs = errors.New("of another cluster or version")

// NotifyAlive implements memberlist.AliveDelegate. It rejects nodes of another cluster or protocol that this
// node learns of through gossip, without a greeting.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	if n.Name == d.g.table.self {
		return nil
	}
	m, err := UnpackMeta(n.Meta)
	if err != nil {
		return err
	}
	if nodeName(m) != n.Name {
		return fmt.Errorf("%w: it calls itself %s", ErrMeta, nodeName(m))
	}
	own, cluster := d.g.table.own()
	if cluster == "" && m.ClusterID != "" { // its members may seek a dead node that had this address
		return fmt.Errorf("%w: node %q at %s has cluster %s, and this node has joined none", errNotOurs, m.Name, n.Address(), m.ClusterID)
	}
	if otherCluster(cluster, m) {
		d.g.table.dropForeign(n.Name)
		d.g.stats.refused.Add(1)
		return fmt.Errorf("%w: node %q at %s has cluster %s, not %s", errNotOurs, m.Name, n.Address(), m.ClusterID, cluster)
	}
	if !own.sharesProtocol(m) {
		d.g.stats.refused.Add(1)
		return fmt.Errorf("%w: node %q at %s speaks version %s, not %s", errNotOurs, m.Name, n.Address(), m.protocols(), own.protocols())
	}
	return d.g.checkPeer(n.Address())
}

// NotifyJoin implements memberlist.EventDelegate.
func (d *delegate) NotifyJoin(n *memberlist.Node) { d.NotifyUpdate(n) }

// NotifyUpdate implements memberlist.EventDelegate.
func (d *delegate) NotifyUpdate(n *memberlist.Node) {
	if m, err := UnpackMeta(n.Meta); err == nil {
		d.g.table.set(n.Name, m, n.Address())
	}
}

// NotifyLeave implements memberlist.EventDelegate.
func (d *delegate) NotifyLeave(n *memberlist.Node) { d.g.table.markDead(n.Name, false) }

// notifyChanges signals the watchers once per batch of changes, until ctx ends.
func (g *Gossip) notifyChanges(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.table.dirty:
		}
		t := time.NewTimer(g.cfg.Coalesce)
		select {
		case <-ctx.Done():
			t.Stop()
			return
		case <-t.C:
		}
		// This signal also covers changes made during the delay, because watchers call Peers after it.
		select {
		case <-g.table.dirty:
		default:
		}
		g.stats.changes.Add(1)
		g.table.notifyWatchers()
	}
}
