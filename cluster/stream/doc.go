// Package stream reads the KV cache events that engines publish, and drives package ingest, which turns them into
// frames for the index. It is the only writer of its slots' blocks (invariant I1). It does not index, place or
// replicate them, and never begins an incarnation on its own: it proposes one through Log, and acts on the view that
// Manager.Follow receives.
//
// # Path of an event
//
// The stages up to send run on one loop of the ingest node. Files without a directory are in this package.
//
//	read       transport/zmq/conn.go               consume    A message arrives from the engine's socket.
//	split      subscriber.go, kind.go              OnMessage  The source's kind splits it into numbered batches.
//	sequence   stream.go                           onLive     The ingest.Sequencer has a batch applied, dropped, or
//	                                                          buffered while replay.go fetches earlier ones.
//	decode     indexer/event/decoder.go            Decode     The payload becomes events, and names its rank.
//	deliver    slot.go                             deliver    That rank's slot applies it, or queues it for an incarnation.
//	interpret  indexer/ingest/events.go            Apply      Cache groups, offloads, chunks and reports become plain
//	                                                          stores and removals.
//	translate  indexer/translate/store.go          Store      Engine hashes become runs and positions.
//	write      indexer/ingest/writer.go            End        One frame per partition goes to the loop's writer.
//	send       cluster/replication/send/writer.go  Write      It goes to each owner, in the format of replication/wire
//	                                                          and through transport/link and transport/zmtp.
//	receive    cluster/replication/receive         frame      The owner checks the fence and the replica's state.
//	apply      indexer/tree/lane.go                Apply      A lane changes its tree.
//
// Beside the path:
//
//	reconcile.go, source.go   open and close the sources that the view assigns to this node
//	bound.go, senders.go      receive the events that engines push to this node
//	incarnation.go            ends and begins a slot's incarnations
//	failover.go, handover.go  continue another node's slots
//	intakeloop.go, flow.go    measure how late each stream is, and pause those that the node cannot read
//	memory.go, recency.go     drop the least recently used blocks when a node is full
//	inspect.go, watch.go      ask an engine's HTTP server for what its events do not show
//	doubts.go, publish.go     report doubts, conditions and the status, which internal/diagnose derives
//
// Two kinds of publisher have their own files, each with one type that the general code calls:
//
//	dynamo*.go    dumpRecovery  requests and loads the dumps of Dynamo's workers
//	mooncake*.go  mooncakePool  follows a Mooncake master, whose events bypass the interpreter
//
// # Locking
//
// A Manager has a few loops. Each is one goroutine with one sink.Writer. A source belongs to one loop,
// together with its streams, slots and replays, so their state needs no lock. Other goroutines post functions
// to the loop, or read the immutable SourceStatus that each source publishes atomically. Manager.mu guards the
// assignment of sources to loops, and is never held while waiting for a loop.
//
// DESIGN.md has the rules, and ARCHITECTURE.md defines slot, frame, chain and the other terms.
package stream
