package gossip

import (
	"context"
	"errors"
	"net/netip"
	"slices"
)

// Survey greets the nodes at the addresses without joining them, and returns their metadata, except for this
// node's. Each address must resolve to one node. The error covers every address without a compatible node.
// If it is nil, the returned nodes and this one account for all addresses.
func (g *Gossip) Survey(ctx context.Context, addrs []string) (found []Meta, err error) {
	if _, err := g.running(); err != nil {
		return nil, err
	}
	var targets []target
	var errs []error
	otherFamily := map[string][]target{} // by seed
	for _, addr := range addrs {
		all, unresolved := g.targets(ctx, []string{addr})
		errs = append(errs, unresolved...)
		var at []target
		at, otherFamily[addr] = g.splitByFamily(all)
		if len(at) > 1 {
			errs = append(errs, fault(ErrUnresolved, "%s resolves to several addresses (%s, %s). List each node separately: "+
				"a name may list only some of them, and two groups could then each bootstrap a cluster.", addr, at[0].address, at[1].address))
		}
		for _, t := range at {
			if !g.isOwn(t.address) && !slices.ContainsFunc(targets, func(other target) bool { return other.address == t.address }) {
				targets = append(targets, t)
			}
		}
	}
	for _, t := range g.greetAll(ctx, targets, true) {
		if errors.Is(t.err, ErrNoResponse) { // the real cause may be that the node listens in the other family
			for _, other := range g.greetAll(ctx, otherFamily[t.given], true) {
				if errors.Is(other.err, ErrOtherNetwork) {
					t.err = other.err
				}
			}
			delete(otherFamily, t.given)
		}
		switch {
		case t.err == nil:
			found = append(found, t.meta)
		case !errors.Is(t.err, errSelf):
			errs = append(errs, t.err)
		}
	}
	return found, errors.Join(errs...)
}

// splitByFamily separates a host's addresses in this node's family from the others. If it has none, all come first.
func (g *Gossip) splitByFamily(all []target) (first, others []target) {
	own := hostOf(g.Address())
	for _, t := range all {
		if hostOf(t.address).Is4() == own.Is4() {
			first = append(first, t)
		} else {
			others = append(others, t)
		}
	}
	if len(first) == 0 {
		return others, nil
	}
	return first, others
}

// hostOf returns the IP address of the first host:port that has one.
func hostOf(addresses ...string) netip.Addr {
	for _, address := range addresses {
		if at, err := netip.ParseAddrPort(address); err == nil {
			return at.Addr().Unmap()
		}
	}
	return netip.Addr{}
}

// checkNetwork refuses a node with which this one could exchange a greeting, but not all other traffic: a socket
// sends datagrams in one address family only, and other machines do not reach loopback.
func (g *Gossip) checkNetwork(own, other Meta, t target) error {
	here, there := hostOf(own.Raft, g.Address()), hostOf(other.Raft, t.address)
	var cause string
	switch {
	case here.IsLoopback() != there.IsLoopback():
		cause = "Other machines cannot connect to a loopback address"
	case here.Is4() != there.Is4():
		cause = "All nodes need the same address family"
	default:
		return nil
	}
	return fault(ErrOtherNetwork, "The node %q at %s has the address %s, and this node %s. %s, so correct --host or --advertise of one of them.",
		other.Name, t, there, here, cause)
}

// isOwn reports whether an address refers to this node. A loopback address with this node's port counts too,
// because many machines resolve their own name to one on which the node may not listen.
func (g *Gossip) isOwn(address string) bool {
	own, err := netip.ParseAddrPort(g.Address())
	if err != nil {
		return false
	}
	a := netip.MustParseAddrPort(address)
	return a == own || a.Port() == own.Port() && a.Addr().IsLoopback() && !own.Addr().IsLoopback()
}
