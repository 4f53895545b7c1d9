// Package receive is the receiving side of replication. It applies the messages that ingest nodes send over
// links to the local index, and tracks which replicas may be read.
//
// A replica is this node's data for one incarnation of one slot in one partition. It has one writer at a
// time, called its carrier: either a link session or this node's own fanout. ARCHITECTURE.md defines the
// other terms.
//
// # Scope
//
// The package does not know which partitions this node owns, which node ingests a stream, or whether the
// shard map is current. Writes are checked only for incarnation, epoch and sync state (rule L3), and
// cluster/search guards reads. The package sends nothing to other owners. It frees no replica on its own
// initiative: the caller of Sweep supplies the shard map. It writes no files: Save and Keep are its part of
// an index snapshot (cluster/snapshot), and replicas from before a restart begin out of sync.
//
// # Replica states
//
// An open replica is in sync, and a closed one is out of sync.
//
//	closed --- Open: a new incarnation, which is empty --------------------------------> open
//	closed --- first Resync --> resyncing --- last Resync --> resynced --- applied ----> open
//	intact --- Carry: its position is the one that the new ingest node saw ------------> open
//	any ------ Close, a rejected frame, the peer's next session, the incarnation ends -> closed
//
// Frames depend on earlier frames of their session. An unusable message therefore ends the session and closes
// all replicas that it carries. The sender then opens a new session and resyncs them.
//
// A replica is intact if it contains exactly the frames up to its applied position. Every open replica is
// intact. A replica also stays intact, and is marked as kept, if it was open when its session ended or when a
// fence refused a message for it, or if it was restored from a snapshot (Keep). Queries do not read a kept
// replica, but the slot's next ingest node may dump it or continue it.
//
// A slot's cursor applies to all of its intact replicas here. An ingest node sends cursors even if it has not
// taken over one of those replicas, or is still buffering frames for it. Such a replica therefore stops being
// intact with the first later cursor from another session or ingest node.
//
// A frame is applied if its replica is open or resynced, it belongs to the current incarnation, it comes from
// the replica's carrier, and no higher epoch of the slot is known here. Other frames are ignored and counted.
// transfer.Gate checks incarnation and epoch for every kind of message, and admit.go applies its verdict.
// An Open message cannot open a replica that has had content in this incarnation.
//
// # Reads
//
// A replica is readable if all of the following hold:
//
//   - It is open.
//   - Its carrier is this node, or a session that is current (link.Hub.Current) and not silent.
//   - Its epoch is the highest known for the slot. An ingest node that has fenced older epochs proceeds without
//     the replica until it resyncs it or carries it into the new epoch. During a handover, the fence names one
//     older epoch that stays readable (SetFence).
//
// Three more rules close the races:
//
//   - A replica opens, and a frame is acknowledged, only after the index has applied the data.
//   - A link may become current again before this node has applied what it received. A carrier therefore
//     stays silent until everything received before OnResume is applied.
//   - A query calls Mark before it reads a tree, and passes the result to Unreadable afterwards. Unreadable
//     reports replicas that opened, or whose carrier resumed, after the mark, because the query may have read
//     them while they were incomplete.
//
// A query checks 64 replicas at once by their summary (summary.go), which queries derive and share. Every word that a
// summary depends on has the type watched, whose writes invalidate the summaries of those 64 slots.
//
// # Memory
//
//	groups[group] -> slots[slot]          incarnation, last retired one, highest epoch, fence, cursor
//	              -> columns[partition] -> chunks of 64 records, by slot
//
//	record   state (64 bits) | epoch (64) | sequence (64)
//	state    phase (2 bits) | written (1) | kept (1) | carrier (20) | version (40)
//
// A record takes 24 bytes per slot and partition, and is allocated when its replica is first opened. A group's
// records are freed when none of its slots has an incarnation. Records are read without locks, and a frame
// costs no allocation and no lookup by name. Setting carrier.superseded makes all of a session's replicas
// unreadable at once. The session's goroutine then closes them one by one before the carrier ID is reused.
//
// # Goroutines and the path of a frame
//
// Run starts one goroutine per session (sessionWorker), each with its own queue and index writer. It also
// starts one goroutine for retirements, and one for each peer that has faults to be reported. The link.Handler
// methods only copy a payload into the queue and return. The link's window bounds the queue, because nothing
// in the queue is acknowledged. The comment on Owner gives the lock order.
//
//	per message      queue -> decode -> admit -> Writer.Write
//	per checkpoint   Flush -> open resynced replicas -> Ack -> end a silence
//
// A checkpoint follows each batch taken from the queue, and every 1 MiB within a batch. indexer.Writer counts
// applied frames over all lanes together, so only a Flush shows that a prefix of the frames is applied. The
// next batch accumulates in the queue while Flush waits.
//
// # Ordering between writers
//
// The frames of a slot pass through one index writer at a time. A session's goroutine starts working only
// after the goroutine of the peer's previous session has exited. Once a slot has a higher epoch (SetFence, Adopt,
// Open, Resync), frames of older epochs are refused. Regardless of what raised the epoch, the new carrier gets a
// replica only after older frames in flight to the index are applied. For this, each goroutine has a counter
// that is odd while it may have unapplied writes (applyBarrier). A goroutine flushes its own writes before it
// waits for the others, so two goroutines never wait for each other.
//
// # Dumps
//
// The session's goroutine handles a Fence message. It flushes, captures the replicas (Index.Capture), and
// only then continues, so the dump contains exactly the frames before the fence. A large capture is encoded by
// another goroutine, once Config.Buffers admits it. The dump is retained for
// wire.MethodDump, within the limits MaxDumps, DumpBytes and DumpTTL. It is dropped when its last chunk is
// fetched or when the requesting session ends.
//
// Save dumps a slot without a fence, while writes continue. It loads the applied positions, waits until all
// earlier writes are applied (applyBarrier), captures, and loads the positions again. A replica whose position is
// unchanged was not written in between, so its dump is exact. The others are captured again. Save reads the
// cursor before all this, and checks afterwards that the state bits of its digest are unchanged.
//
// # Invariants
//
//   - An open replica is a function of its slot's frames up to its applied position.
//   - In each session, acknowledged <= applied.
//   - A slot's epoch never decreases within an incarnation. A retired incarnation is never admitted again, nor
//     is one that ended before this process joined (Enter).
//   - A replica that a fault has closed is reported to its ingest node until that node responds or resyncs
//     it, or its session ends.
package receive
