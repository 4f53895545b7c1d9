// Package ingest turns the KV cache events that engines publish into frames for the index. It handles
// sequence numbers, gaps, replays, engine restarts, ranks, cache groups and namespaces. It is the only
// writer of its slots' blocks (invariant I1).
//
// Ingest does not index, place or replicate blocks, and package translate keeps the engine hashes. Ingest
// never begins an incarnation on its own: it proposes one through Log and acts on the resulting catalog view.
//
// # Path of a batch
//
//  1. A source, which is one publisher address of one worker, receives a message from its socket.
//  2. The source's stream checks the sequence number. Package sequence decides whether the batch is applied,
//     dropped, or buffered while a replay fetches earlier batches.
//  3. The stream decodes the batch and delivers it to the slot of its rank.
//  4. The slot passes the events to its translator, which emits frames to the loop's indexer.Writer. A slot
//     that waits for an incarnation queues the batch instead.
//
// Configuration arrives separately. Manager.Follow compares each view with the running sources and posts the
// differences to their loops.
//
// # Locking
//
// A Manager has a few loops. Each loop is one goroutine with one indexer.Writer. A source belongs to one
// loop, together with its streams, slots and replays, so their state needs no lock. Other goroutines post
// functions to the loop, or read the immutable SourceStatus that each source publishes atomically.
//
// Manager.mu guards the assignment of sources to loops, and is never held while waiting for a loop. The
// counter totals and the healer each have their own lock.
//
// DESIGN.md has the state machine's rules, and ARCHITECTURE.md defines slot, frame, chain and the other terms.
package ingest
