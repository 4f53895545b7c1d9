// Package ingest turns the events of one rank into frames. It has no sockets, timers or Raft log: cluster/stream
// supplies those, and its doc.go gives an event's whole path. A batch passes three stages here:
//
//	Sequencer    sequence*.go  decides whether the batch is applied, dropped, or waits for a replay of earlier ones
//	Interpreter  events.go     turns its events into plain stores and removals for a translate.Translator
//	SlotWriter   writer.go     gives it an applied position, and writes the translator's frames;
//	                           cursor.go sends the owners what a successor needs, load.go writes a dump in pieces,
//	                           and shed.go drops blocks for a memory limit
//
// Read events.go first: Apply, store and remove name the Interpreter's steps in order. Each of these files calls
// only those below it:
//
//	events.go       the steps
//	doubts.go       the doubts that follow from the events so far
//	reports.go      which root stores only report blocks that the engine holds already
//	hybrid.go       which cache groups are tracked beside the indexed one
//	adapters.go     LoRA adapters that were loaded anew
//	chunks.go       LMCache's chunks; parents.go searches for their unnamed parents
//	offload.go      lower tiers, whose chunks cover several blocks; sparse.go detects those without tokens
//	groups.go       which cache group is indexed; drafter.go detects a drafter's window
//	describe.go     an event in the translator's form
//	outcomes.go     what became of an event; usage.go keeps each tier's share of unusable stores
//	copies.go       stores that may have been second copies
//	interpreter.go  the state of all steps, and their Findings
//	forms.go        predicates on events
//
// Beside the path, Healing (heal*.go, discards.go) observes every event and claims blocks whose stores were missed,
// and a DoubtLedger (ledger.go) keeps the reasons why scores may be wrong. Package ancestry has the chains that healing
// needs, pool takes the Interpreter's place for a Mooncake master, and dump holds an engine's whole cache.
//
// Only the Healer is safe for concurrent use. Every other value belongs to the goroutine of one loop.
package ingest
