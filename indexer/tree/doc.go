// Package tree implements the prefix index. It stores each shared sequence of blocks once, as a chain, and
// records which slots hold which positions of it. ARCHITECTURE.md defines slot, lane, frame, chain and run.
//
// The package has no knowledge of the network, engine formats or placement, and stores nothing on disk. It never
// evicts: a memory limit only makes Stats request that blocks be dropped (rule N8).
//
// # Request paths
//
// A writer validates a frame and copies it into its ring for the lane that owns the replica (laneOf). The
// lane's goroutine takes the frame and calls Lane.Apply. That resolves run numbers to chains, changes the
// chains and their coverage, and retires the memory that became unreachable.
//
// Reader.MatchSets visits the lanes in turn. In each it pins the reclamation epoch, follows the query's hashes
// through the child table, and intersects the coverage of the chains on that path. It retries if a concurrent
// drop may have made the result inconsistent (dropClock).
//
// # Concurrency
//
// Each lane has one goroutine, which is the only writer of its trees. A lane that is pinned to a CPU also has
// its own OS thread. Purge, Dump and Stats run on that goroutine between frames. A Lane can also be used
// without an Index, by one goroutine and without rings.
//
// Readers access a lane's memory concurrently. They take no locks, write no shared memory except their pin, and
// reuse their buffers between calls of MatchSets. Shared words are accessed with load and store. Memory that readers
// may hold is freed by epoch-based reclamation (limbo).
//
// # Terms
//
//	ref      the address of an object in a lane's arena, in units of 16 bytes
//	chain    up to 4,096 consecutive blocks, stored once for all slots that hold them
//	place    a point between two positions: after the first n blocks of a chain
//	fork     the place in its parent at which a chain begins
//	cut      the length of the chain prefix that a slot holds in the device tier
//	island   a range beyond its cut that a slot also holds in the device tier
//	replica  the blocks of one slot in one partition
//	name     a run number and a position in that run; live while the block is held in some tier, then dead
//	piece    consecutive live names of a run that are adjacent in one chain
//	retire   to queue an object for freeing once no reader can hold it
//
// Layout diagrams show one 64-bit word per line. They list fields from the low bits up, with their widths in
// bits.
//
// # Names and parents
//
// A run has pieces only for its live names (rule N6). A dead name can still be the parent of a store while a
// later name of its run is live, because its position is on the path to that name. Nothing is kept beyond a
// run's last live name. A translator never uses a parent there, because a parent is always a block in its map,
// and those are live. Likewise, a run can be extended only at its last live name.
//
// # Faults
//
// A frame that uses an unknown name, or does not fit in memory, puts its replica out of sync. The lane empties
// the replica and ignores its frames until one begins with a clear of all tiers, or until Purge.
//
// # Invariants
//
//   - A position is covered for a slot and tier if and only if a live name maps to it. Further names on it are
//     counted as aliases.
//   - Blocks never change their position in a chain, and published positions are never overwritten. An uncovered
//     tail is trimmed by copying the remaining blocks.
//   - A chain is extended only by a slot that is its sole full holder, and never while any slot has a bit in it.
//     After a trim it is not extended until all earlier readers have unpinned, so a pinned reader sees one block
//     per position.
//   - A chain without coverage and children is removed immediately, and then its parent under the same condition.
//   - Memory that a reader may hold is not reused until the reader unpins or its pin is revoked. Nothing is
//     reclaimed during an operation of a frame.
//   - A lane's arena contains no Go pointers, and the Go heap holds nothing per block.
//
// Builds with the `invariants` tag audit the lane after frames. DESIGN.md describes the memory layout and the
// read and write paths.
package tree
