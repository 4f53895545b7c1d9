// Package catalog is the state machine of the workers: index groups, workers and their ranks, incarnations,
// slots, and the sources (streams) that feed them. ARCHITECTURE.md defines the terms.
//
// Each command is a method of Catalog that takes the command's log index. The log is a counter on a
// standalone node and the Raft log in a cluster. Catalog.View publishes the result as an immutable View.
//
// The package is pure: it has no I/O, clock or goroutines. The caller serializes all calls on a Catalog;
// any goroutine may read a View.
//
// # Invariants
//
//   - An incarnation is one run of a rank. It is identified by the log index of the command that began
//     it, so a rank never has the same one twice.
//   - Every incarnation has a fresh slot (rule G1). A slot ID is reused only after Purged was applied for it
//     (rule G2).
//   - The first registration fixes a group's block size. The group is dropped with its last worker.
//   - A source belongs to one worker and feeds only ranks of that worker.
package catalog
