// Package ingest turns the events of one rank into frames. It has no sockets, timers or Raft log: cluster/stream
// supplies those, and its doc.go gives an event's whole path. ARCHITECTURE.md defines slot, frame, incarnation and
// the other terms.
//
// # Path of a batch
//
// A batch passes three stages here:
//
//	Sequencer    sequence*.go  decides whether the batch is applied, dropped, or waits for a replay of earlier ones
//	Interpreter  events.go     turns its events into plain stores and removals for a translate.Translator
//	SlotWriter   writer.go     gives it an applied position, and writes the translator's frames
//
// Read events.go first. A plain store or removal needs only three more files of this package:
//
//	groups.go    whether the event belongs to the indexed cache group
//	describe.go  the store in the translator's form
//	outcomes.go  the counters of what became of the event
//
// # Branches
//
// events.go names the condition for each other case:
//
//	hybrid.go, tracked.go     the sliding-window and Mamba groups of hybrid models
//	reports.go                root stores that may only report blocks which the engine holds already; copies.go and
//	                          drafter.go handle the cases that the events leave open
//	offload.go                lower tiers; chunks.go and parents.go handle LMCache's chunks, and sparse.go detects
//	                          chunks whose events omit blocks
//	adapters.go, discards.go  LoRA adapters that were loaded anew
//	heal*.go                  Healing, which observes every event, and claims the blocks whose stores were missed
//	missedcopies.go           blocks whose count of copies may be too low after a loss
//	doubts.go, opendoubts.go  the reasons why the rank's scores may be wrong
//
// A Mooncake master's events bypass the Interpreter: package pool interprets them, and healpool.go claims their blocks.
// Package ancestry has the chains that healing needs, and package dump holds the dump of an engine's whole cache.
//
// # Beside the writer
//
//	incarnation.go  what the index may lack of the engine's cache
//	slotphase.go    the phases of a slot
//	cursor.go       what the owners must know so that another node, the successor, can continue the slot
//	numbering.go    the batch numbers of a pool
//	load.go         writing a dump in pieces
//	shed.go         dropping blocks for a memory limit
//
// # Concurrency
//
// Only the Healer is safe for concurrent use. Every other value belongs to the goroutine of one loop.
package ingest
