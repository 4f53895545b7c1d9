package runner

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
	"github.com/kvcluster/kvcluster/router/api"
)

// zoneOf puts three of five nodes in one zone, so the cluster survives that zone only if they do not all vote.
func (s setup) zoneOf(h netlab.Host) string {
	if s != zoned {
		return ""
	}
	return "aaabcc"[h-1 : h]
}

// zoneOutage kills a zone or cuts it off. The other zones must have a leader and every partition before it returns.
func zoneOutage(t *trial) error {
	zone := zoned.zoneOf(t.pick(1, t.nodes)[0].host)
	inside := t.target(t.where(func(m api.Member) bool { return m.Zone == zone })...)
	outside := t.except(inside...)
	if t.rng.IntN(2) == 0 {
		if err := t.kill(inside...); err != nil {
			return err
		}
		return errors.Join(t.holdWithout(zone, outside), t.start(inside...))
	}
	err := t.net.Drop(netlab.BothWays(hostsOf(inside), hostsOf(outside), netlab.Rule{}))
	if err == nil {
		err = t.holdWithout(zone, outside)
	}
	dropped, healErr := t.net.Heal()
	if dropped > 0 {
		t.observed("nftables dropped %d packets", dropped)
	}
	return errors.Join(err, healErr)
}

// holdWithout holds the outage past the old leader's leases, and until the other zones serve on their own.
func (t *trial) holdWithout(zone string, outside []*node) error {
	if err := t.hold(pastNodeBounds, outside); err != nil {
		return err
	}
	return poll(t.ctx, 250*time.Millisecond, func() error {
		s, err := get[api.Status](t.ctx, outside[0], "/status")
		if err == nil && (!s.Cluster.LeaseHeld || s.Cluster.Unowned > 0) {
			return fmt.Errorf("without zone %s, %s reports %v", zone, outside[0].name, s.Problems)
		}
		return err
	})
}
