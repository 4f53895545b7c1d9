// Package shard computes placement: which partition a chain belongs to, and which nodes own a partition.
// It is pure: it has no I/O, locks or state between calls, so every node computes the same result from the same
// arguments. The subpackage catalog tracks index groups, workers, incarnations and slots.
//
// Place improves the current owners in three phases. It adds missing replicas and drops surplus ones (placement.go),
// separates replicas that needlessly share a zone, and evens out the members' load relative to their weights
// (both in balance.go). All three prefer a partition's owner on the consistent hash ring (ring.go).
//
// The caller requests one step at a time (PlaceConfig.MaxMoves) and must complete each before the next.
// Decision 16 in docs/design/decisions.md explains why the steps converge.
//
// Spread (spread.go) assigns owners to the stripes of hot partitions; docs/design/placement.md explains it.
package shard
