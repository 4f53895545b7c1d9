package member

import "github.com/kvcluster/kvcluster/cluster/internal/adapt"

func adaptGossip(g Gossip) CompleteGossip {
	return adapt.Or[CompleteGossip](g, &olderGossip{
		Gossip:         g,
		voucher:        adapt.Or[voucher](g, plainGossip{}),
		versionChecker: adapt.Or[versionChecker](g, plainGossip{}),
	})
}

type olderGossip struct {
	Gossip
	voucher
	versionChecker
}

type voucher interface{ Vouch(func(name string) bool) }

type versionChecker interface{ Incompatibility() error }

// plainGossip stands in for gossip that trusts its own probes, and accepts every protocol version.
type plainGossip struct{}

func (plainGossip) Vouch(func(string) bool) {}
func (plainGossip) Incompatibility() error  { return nil }
