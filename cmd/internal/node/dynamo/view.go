package dynamo

import (
	"slices"

	"github.com/kvcluster/kvcluster/cmd/internal/node/dynamo/registry"
)

// eviction notes that this query server has taken an indexer's records.
type eviction struct {
	reason health
	last   *registry.Record // while the table has it, the table lags
}

// view is one query server's evidence about a routing group. Others may see the network differently, so it keeps them
// from undoing each other's changes. Its methods are pure.
type view struct {
	indexers
	self      process
	known     peers
	evictions map[process]eviction
	moves     bool
}

func (v view) health(e entry) health {
	if e.process() == v.self {
		return v.ownHealth()
	}
	p := v.known[e.process()]
	// Two query servers must not remove each other's records at once, so the one with the higher ID waits.
	waits := !v.moves && e.ours() && e.process().id < v.self.id
	if v.overruled(e) || waits && p.newlySuspected() {
		return unverified
	}
	return p.health()
}

// ownHealth lets a query server that may be cut off take no record while an indexer that it cannot reach has one.
// The loss of Dynamo's indexer alone does not count, because a switch must be able to replace that.
func (v view) ownHealth() health {
	lost := func(e entry) bool {
		p := v.known[e.process()]
		return p.verified && p.last == unreachable
	}
	lostServer := slices.ContainsFunc(v.servers, lost)
	mayServe := func(e entry) bool {
		counts := e.ours() || lostServer
		return counts && v.known[e.process()].last == unreachable && v.health(e) == unverified
	}
	if slices.ContainsFunc(v.records, mayServe) && slices.ContainsFunc(v.all(), lost) {
		return unverified
	}
	return healthy
}

// overruled reports whether records that this query server took have returned. Another process then knows better,
// unless it has not yet noticed a death.
func (v view) overruled(e entry) bool {
	taken, ok := v.evictions[e.process()]
	p := v.known[e.process()]
	if !ok || taken.reason != p.health() || p.newlyDead() || v.lists(taken.last) {
		return false
	}
	return v.hasRecord(e) || taken.last.Endpoint == registry.PresenceEndpoint
}
