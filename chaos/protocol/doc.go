// Package protocol model-checks the move of a replica from one owner (A) to another (B), concurrent with
// engine events and a query. Two models are explored exhaustively within small bounds, and every response
// is checked against the cluster's guarantees (I5):
//
//   - [Copy]: resync, dual write, report and commit. Each actor applies the Raft log at its own pace. The
//     target may restart, and the ingest node may die and be replaced.
//   - [Abort]: a move is begun, aborted and begun again, and every actor may lag.
//
// A model covers one block of one stream. That is sufficient, because slots are independent (I2) and the
// guarantees apply to each claim separately. Batches about other blocks are included where a later batch
// would otherwise hide a gap.
//
// The models omit block names and their reconstruction, replay after a failover, tiers, and rules that
// depend on clocks (leases). They are pure, and no code of this package runs in a node.
//
// # Rules and steps
//
//	rule                                      step in a trace; mutants that break the rule
//	Resync 1, fence in stream order           "ingest sends the fence"; NoFence: the dump lacks frames in flight
//	Resync 2, the dump is atomic              "A dumps at the fence"
//	Resync 3, reset, content, dual write      "ingest fills B and goes on with both"; NoReset, FillLast
//	Resync 4, ready means caught up           "ingest reports B ready"; NoCatchUp, ReportUnacked
//	Resync 5, start over on buffer overflow   overflow in "engine ..."; OverflowGoesOn, AnyDump
//	M2 begin, M3 report and commit            "log: begin", "log: commit"; NoBoot: a report for a dead process
//	M4 an abort spares newer replicas         "B applies entry 2"; AbortCloses
//	M5 the source stops serving first         "the query reads A", "ingest hears that A serves no more"; ServeOn, StopAtCommit
//	I5 all counted owners have confirmed      (the acknowledged cursor); ReadyUncounted
//	L2 a new boot ID invalidates replicas     "B restarts"; NoBoot
//	L3 epoch and sync state are checked       "A refuses", "B refuses", "B ignores"; NoAssignmentEpoch
//	T1, T2 failover from an in-sync replica   "the ingest dies"
//	Q2, Q4 a query reads only ready owners    "the query reads B"; NoBoot
//
// # Buffering instead of pausing
//
// The basic protocol pauses the stream from the fence until the dump has been sent to the target. Nodes do
// not pause. They keep sending batches to the source, buffer those after the fence, and send them to the
// target after the dump, so the target gets the same sequence. The Hold option models this. If the buffer
// overflows, it is dropped and the resync starts over. Acknowledgements wait for the target from the dump
// on, and the report waits until the target has confirmed every batch. This variant is as safe as pausing,
// under two conditions:
//
//   - The dump must belong to the latest fence, because a resync can start over (AnyDump).
//   - The report must wait for all confirmations (ReportUnacked). If it does, acknowledgements may ignore
//     the target until it is ready (CountedLate alone is safe).
//
// Nodes keep two defences that safety does not require: confirmations name their move, and out-of-sync
// replicas reject frames (AcksUnmarked and ClosedTakes are safe).
//
// # Bounds
//
// The tests explore up to two batches. With make protocol they explore three batches, and a
// restart combined with a crash.
package protocol
