// Package indexer defines the index interface independently of its implementation: the operations that
// change an index (frames), the queries that it serves, and the contract that implementations must meet.
//
// On the write path, a FrameBuilder packs operations into a Frame and a Writer applies it. On the read
// path, a Reader matches a Query in one tree and produces Sets, in which slots with equal scores share rows.
// A Scorer combines a group's trees, and applies its engines' traits and a Selection. Index.Dump exports one replica, the data of one
// slot in one partition, for resyncs, failovers and snapshots.
//
// The contents of an index are a pure function of its frames. This package knows nothing about the
// network, engine formats or placement, and imports no other kvcluster package.
// It has no locks or goroutines; each interface states its concurrency contract.
//
//	indexer/blockhash   local block hashes (XXH3 over tokens)
//	indexer/indextest   the test suite that every implementation passes
//	indexer/reference   the reference model: plain maps, easy to verify
//	indexer/tree        the production index: lanes, chains, coverage, lock-free readers
//
// # Names and positions
//
// A slot stores blocks in runs. The tuple (slot, partition, run, position) is the name of a claim. Run
// numbers are small and dense per slot and partition. A name is live while it has at least one tier, and
// dead afterwards.
//
// A position in the tree is identified by the path of local hashes that leads to it from the root of its
// group. It is covered for a slot and tier if and only if at least one live name of that slot maps to it in
// that tier. Several names on one position are reference-counted (rules N1, N3 and N6 in docs/design/rules.md).
package indexer
