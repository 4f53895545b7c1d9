package gossip

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
)

// Survey greets the nodes at the addresses, joins none, and returns what they say about
// themselves; this node is not among them. Each address has to stand for one node. The error
// tells of every address at which no node has answered that this one could work with; nil:
// the nodes returned, and this one, are all that the addresses stand for.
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

// sameFamily leaves the IPv4 addresses of a host that has both kinds: nodes listen at one.
func sameFamily(addrs []string) []string {
	four := slices.DeleteFunc(slices.Clone(addrs), func(a string) bool { return !netip.MustParseAddrPort(a).Addr().Is4() })
	if len(four) > 0 {
		return four
	}
	return addrs
}

// isOwn reports whether an address is this node's for sure. Many machines resolve their own
// name to an address of the loopback at which this node may not listen.
func (g *Gossip) isOwn(address string) bool {
	own, err := netip.ParseAddrPort(g.Address())
	if err != nil {
		return false
	}
	a := netip.MustParseAddrPort(address)
	return a == own || a.Port() == own.Port() && a.Addr().IsLoopback() && !own.Addr().IsLoopback()
}
