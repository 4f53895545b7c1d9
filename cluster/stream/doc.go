// Package stream turns the KV cache events that engines publish into frames for the index. It is the only writer
// of its slots' blocks (invariant I1). It does not index, place or replicate them, and never begins an
// incarnation on its own: it proposes one through Log, and acts on the view that Manager.Follow receives.
//
// # Path of an event
//
// An event passes through five stages, one way. No stage's package imports this one.
//
//	receive    subscriber.go  internal/wire       The source's kind splits a message into numbered batches.
//	sequence   stream.go      internal/sequence   A batch is applied, dropped, or buffered while a replay fetches
//	                                              earlier ones. It is decoded and goes to the slot of its rank.
//	interpret  slot.go        internal/interpret  Cache groups, hybrids, offloads, chunks and reports become plain
//	                                              stores and removals. A slot without an incarnation queues the batch.
//	translate                 translate           Engine hashes become runs and positions.
//	write                     internal/write      The frames go to the loop's writer, and cursors to the owners.
//
// Five packages stand beside the path:
//
//	internal/intake    measures how late each stream is, and pauses those that the node cannot read
//	internal/heal      observes the interpreted events, and claims blocks whose stores were missed
//	internal/pool      takes the place of interpret for a Mooncake master: it knows which blocks are loadable
//	internal/doubt     keeps the reasons why a slot's scores may be wrong, which any stage can add to
//	internal/diagnose  reads all stages, and derives warnings, conditions, doubts, losses and totals
//
// # Locking
//
// A Manager has a few loops. Each is one goroutine with one indexer.Writer. A source belongs to one loop,
// together with its streams, slots and replays, so their state needs no lock. Other goroutines post functions
// to the loop, or read the immutable SourceStatus that each source publishes atomically. Manager.mu guards the
// assignment of sources to loops, and is never held while waiting for a loop.
//
// DESIGN.md has the state machine's rules, and ARCHITECTURE.md defines slot, frame, chain and the other terms.
package stream
