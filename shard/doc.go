// Package shard is pure placement: which partition a chain belongs to, and which nodes
// own a partition. It does no I/O and holds no state; what it computes depends on its arguments only, so every
// node computes the same.
//
//	shard/catalog   who the workers are: index groups, lives, slots, endpoints
//
// Place goes from the owners of today to better ones, in three parts: copies that are missing
// or too many (mend.go), copies that share a zone without need, and
// members that carry too much or too little for their weight (both balance.go). Whoever makes
// the copies asks for steps (PlaceConfig.MaxMoves) and carries each out whole before the next.
// All three prefer the owner on the consistent hash ring (ring.go). Decision 16 says
// why that comes to rest.
//
// Spread (spread.go) gives the stripes of hot partitions their owners; docs/scaling.md explains it.
package shard
