// Package reference implements indexer.Index with plain maps. Other implementations are tested against it.
//
// It is written to be easy to verify and shares no storage, traversal or algorithm with indexer/tree. It is
// complete enough to run a node.
//
// One RWMutex guards all state. Write validates a frame and applies it synchronously under the write lock.
// A query walks the tree under the read lock, so every result is a consistent snapshot.
//
// The package also has the form of results that tests compare, with a row for each slot (rows.go), and their
// derivation from the states of single blocks (blockwalk.go).
//
// # Limitations
//
// There are no lanes, no back-pressure and no off-heap memory. Queries are slow: they do one map lookup per
// block and slot.
//
// # Storage
//
//	tree (group, partition)
//	  roots: anchor -> node without a block
//	node = one position of the tree, named by the path of local hashes
//	  children: local hash -> node
//	  cover[tier]: slot -> number of live names of the slot on this position
//	  runs: how many runs, of any slot, have this position
//	replica (group, partition, slot)
//	  runs: number -> run
//	run
//	  nodes[pos], engines[pos], tiers[pos]   one entry for each position
//
// # Invariants
//
//   - cover[t][s] counts the names (run, pos) of s with tier t in tiers[pos] and
//     nodes[pos] = this node; an entry of 0 is removed. A position is covered if
//     and only if there is an entry (rule N6).
//   - A run exists until its last name is dead. Until then all its positions stay in
//     the tree, including dead ones, so that every parent and path can be resolved.
//   - A node that has no children and belongs to no run is removed. The same check
//     then applies to its parent.
//   - A closed (out-of-sync) replica has no runs.
//
// # Strictness
//
// The reference rejects operations that a correct stream never contains, so it also checks the producer of
// its frames. Examples are a drop of a tier that the name lacks, a claim of a tier that the name already
// has, a store over a live run, and a gap in a run.
package reference
