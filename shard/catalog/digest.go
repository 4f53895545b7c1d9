package catalog

import "github.com/zeebo/xxh3"

// Digest hashes the fields that name a rank and locate its stream. Nodes and clients compare digests, so a change of
// the formula would cost a complete worker list per poll until all are upgraded.
func (r Registration) Digest() uint64 {
	h := uint64(r.Rank)<<32 | uint64(r.BlockSize)
	for _, text := range [...]string{r.Worker, r.Group.Model, r.Group.RoutingGroup, r.Endpoint, r.ReplayEndpoint, r.DynamoRecoveryPath} {
		h = xxh3.HashStringSeed(text, h+r.DynamoPublisher)
	}
	return h
}

// Digest returns the XOR of the digests of all ranks, in constant time. A client can therefore follow its own changes.
func (v *View) Digest() uint64 { return v.digest }
