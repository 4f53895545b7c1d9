// Package state is the state machine that Raft replicates. It holds the members, the worker catalog, the
// shard map (the owners of each partition), the assignment of sources to ingest nodes, and the jobs that
// change the shard map. Block events never pass through it. ARCHITECTURE.md defines the terms.
//
// A node encodes a Command and proposes it. Once Raft commits the entry, every node decodes it and calls
// State.Apply, which returns a Result for the proposer. State.View then publishes an immutable View for all
// other components. Snapshot and Restore serve log compaction.
//
// The package is pure: it has no I/O, clock, goroutines or randomness, so equal logs give equal states on
// every node. It has no locks. The caller serializes all calls on a State; any goroutine may read a View.
//
// # Invariants
//
//   - Commands carry an ID. A command whose ID is among the last maxResults returns its earlier result and
//     changes nothing. Proposers retry when the outcome is unknown, so any command may be committed twice.
//   - A batch of commands is one entry and yields one view, with one result per command. A command that
//     creates something identified only by its Raft index (a source, a job) needs an entry of its own.
//   - An incarnation, an assignment epoch and a job are identified by the Raft index of the
//     entry that began them.
//   - An owner of a partition is ready only under the boot ID that the log records for its replica (rule Q4).
//     A restarted process has an empty tree and must be resynced.
//   - A slot ID is reused only after the current process of every member has purged the ended incarnation
//     (rule G2). A process that starts in the meantime must purge it too.
//   - A job commits automatically when every ingest node has reported (rule M3). Until then the readable
//     shard map does not change (rule I4).
//   - A job waits for every node that ingests a source, and for unassigned sources to be assigned. It waits
//     for a dead ingest node only until that node's sources have been reassigned.
//   - A source whose engines connect to its ingest node (catalog.Binds) does not move while that member exists.
//   - A source has at most one handover. Each step names the offer, so a late step does nothing.
//   - The last active member can neither leave nor be removed.
//   - The process of a removed member cannot rejoin. Leave and Remove name the processes that they target,
//     and do not affect a member that has restarted since.
//   - Concurrent jobs touch disjoint stripes of any partition (rule M1).
//   - A node has one entry in the owners of a partition, so all its stripes there are ready or none is.
//   - The stripe of a source never changes.
package state
