package gossip

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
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
	for _, addr := range addrs {
		switch at, err := g.cfg.resolve(ctx, strings.TrimSpace(addr)); {
		case err != nil:
			errs = append(errs, err)
		default:
			at = sameFamily(at)
			if len(at) > 1 {
				errs = append(errs, fault(ErrUnresolved, "%s resolves to several addresses (%s). List each node separately.", addr, strings.Join(at, ", ")))
			}
			for _, a := range at {
				if !g.isOwn(a) && !slices.ContainsFunc(targets, func(t target) bool { return t.address == a }) {
					targets = append(targets, target{address: a, given: addr})
				}
			}
		}
	}
	for _, t := range g.greetAll(ctx, targets, true) {
		switch {
		case t.err == nil:
			found = append(found, t.meta)
		case !errors.Is(t.err, errSelf):
			errs = append(errs, t.err)
		}
	}
	return found, errors.Join(errs...)
}

// sameFamily returns only the IPv4 addresses if there are any, because a node listens on one address family.
func sameFamily(addrs []string) []string {
	four := slices.DeleteFunc(slices.Clone(addrs), func(a string) bool { return !netip.MustParseAddrPort(a).Addr().Is4() })
	if len(four) > 0 {
		return four
	}
	return addrs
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
