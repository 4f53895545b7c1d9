package runner

import (
	"errors"
	"time"

	"github.com/kvcluster/kvcluster/chaos/internal/netlab"
	"github.com/kvcluster/kvcluster/router/api"
)

// A fault must outlast the staleness bounds of docs/guarantees.md, or no score could violate them.
const (
	pastNodeBounds  = 7 * time.Second
	pastEngineBound = 11 * time.Second
)

// drop applies rules while the fault is held.
func (t *trial) drop(minimum time.Duration, rules []netlab.Rule) error {
	err := t.net.Drop(rules)
	if err == nil {
		err = t.hold(minimum, t.nodes)
	}
	dropped, healErr := t.net.Heal()
	if dropped > 0 {
		t.observed("nftables dropped %d packets", dropped)
	}
	return errors.Join(err, healErr)
}

// isolate separates n nodes from the others, on one port or on all if port is 0.
func isolate(n, port int) func(*trial) error {
	return func(t *trial) error {
		victims := t.victims(n)
		return t.drop(pastNodeBounds, netlab.BothWays(hostsOf(victims), hostsOf(t.except(victims...)), netlab.Rule{Port: port}))
	}
}

func cutFollowers(t *trial) error {
	pair := hostsOf(t.target(t.pick(2, t.except(t.leader))...))
	return t.drop(pastNodeBounds, netlab.BothWays(pair[:1], pair[1:], netlab.Rule{}))
}

// cutOneWay drops either everything that a node receives from its peers, or everything it sends.
func cutOneWay(t *trial) error {
	victim := t.victims(1)
	from, to := hostsOf(victim), hostsOf(t.except(victim...))
	if t.rng.IntN(2) == 0 {
		from, to = to, from
	}
	return t.drop(pastNodeBounds, netlab.OneWay(from, to, netlab.Rule{}))
}

// cutEngines separates an ingest node from the engines. Clients still reach it.
func cutEngines(t *trial) error {
	ingesting := t.where(func(m api.Member) bool { return m.Sources > 0 })
	if len(ingesting) == 0 {
		return errors.New("no node ingests a stream")
	}
	victim := hostsOf(t.target(t.pick(1, ingesting)...))
	return t.drop(pastEngineBound, netlab.BothWays(victim, []netlab.Host{netlab.Hub}, netlab.Rule{NotPort: httpPort}))
}

// losePackets drops 2 to 10 % of the packets between all nodes.
func losePackets(t *trial) error {
	all := hostsOf(t.target(t.nodes...))
	return t.drop(pastNodeBounds, netlab.OneWay(all, all, netlab.Rule{Percent: 2 + t.rng.IntN(9)}))
}
