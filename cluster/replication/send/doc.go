// Package send is the sending side of replication: it sends an ingest node's frames to the owners and
// resyncs replicas that are out of sync. ARCHITECTURE.md defines the terms, and docs/design/rules.md the rules.
//
// The package treats the operations in a frame as opaque and keeps nothing on disk. It follows the shard
// map but does not change it. Package receive is the receiving side and decides whether a replica may be read.
// Package cluster/stream reads the streams and starts new incarnations.
//
// # Path of a frame
//
// Each ingest loop has one writer (NewWriter). Write looks up the frame's slot in the current table, locks
// the slot, and visits the receivers of the frame's partition and stripe. The receivers are the owners, the
// targets of layout changes (changes of the shard map) and lingering former owners, and may include this
// node. A local replica gets the frame through the local index, and a remote one through a link session.
//
// # Replica states
//
// A replica is the data of one incarnation of a slot, for one partition, on one node. The code and the wire
// format call an in-sync replica open and an out-of-sync replica closed. A remote replica is open only within
// one link session, so a new session starts with all replicas closed.
//
//	           Open, Carry                     Close, end of session
//	closed ----------------------> open -----------------------------> closed
//	   \                            ^
//	    \--- fence or dump ---> buffering   (until the resync ends)
//
// An open replica receives every frame, a buffering one receives them at the end of its resync, and a closed
// one receives none.
//
//   - Empty partitions. An incarnation is fresh if it began in its stream's assignment epoch, so that no other
//     process can have written to it. A partition without frames is then empty on every node. Its replicas are
//     opened without a resync, at the latest before its first frame. A new slot skips nodes that appear dead,
//     and resyncs them later.
//   - Pending frames. If no replica is open at a partition's first frame, its frames are buffered for the
//     first receiver that becomes reachable. If that buffer overflows, the content is lost.
//   - Lost content. If a partition has content but no open replica, Config.Renew requests a new incarnation.
//     It waits until a receiver of that partition is reachable. Content is never guessed. An adopted partition
//     that has never had a frame has no content to lose, and becomes pending instead.
//   - Closing. A Close message is sent before the frames stop. Acknowledgements wait for it, so no owner
//     serves a replica that lacks an acknowledged frame.
//   - Quarantine. The replicas of an isolated member are closed if another member has them, and are not resynced.
//   - Adoption. After a failover or handover, Adopt keeps the replicas that are at the adopted position.
//     It clears and closes the others before anything can be acknowledged without them. Their resync skips
//     a node that appears dead for deadPeerWait, because one of them is usually on the failed node.
//     An incarnation from an earlier epoch is left alone until it is adopted.
//   - Lingering. A replaced owner keeps receiving frames for Config.Linger, because other nodes may still
//     query it (M5). It is then instructed to free the replicas, as is any node that may hold content of a
//     partition that it does not receive. The instruction is the first message of a resync, which clears the
//     replica, followed by Close. It is repeated in the next session if it was not acknowledged.
//
// # Resync
//
// A resync follows a lost session, a restart or a fault, and is part of every layout change. It transfers some
// partitions of one slot from one in-sync source to one target. The content always passes through the slot's
// ingest node. Its messages are of kind wire.KindResync.
//
//  1. With the slot locked, send a fence to the source and start buffering the target's frames. The other
//     receivers keep getting frames.
//  2. Fetch the dump from the source (wire.MethodDump), once the node has the memory (buffers.Pool).
//  3. Convert the dump to frames (wire.Rebuild) and send them, within the window that all resyncs of
//     the session share (admission.Window).
//  4. Send the buffered frames while more arrive.
//  5. With the slot locked, send the remaining frames and the final message, and mark the replicas open.
//
// The target opens a replica on the final message. By then it has every earlier frame, including those that
// were acknowledged without it. Later frames are acknowledged only with it.
//
// If the source is local, the replica is captured and buffering starts with the slot locked, at a moment when the
// index has applied all of the slot's frames. If the target is local, a worker's own index writer writes the
// content. Its writes never overlap those of the ingest loop's writer: each waits until the other's frames
// are applied. Both cases first wait without the lock. After maxUnlockedAttempts they wait with the lock held,
// which pauses the stream.
//
// resync_wait.go has all waits of these steps. They go through a waitMeter, which exports their time by cause.
//
// A resync fails if the session is lost, the source is out of sync or dead, the buffer overflows, or the target
// acknowledges nothing for ackTimeout. The replicas then stay closed, and the retry starts with a new fence.
//
// # Acknowledgement
//
// A writer's Applied count advances by checkpoints. A checkpoint records the number of frames written, a mark
// of the local index, and the last message number sent in each session. It completes when the index has passed
// the mark and each session has acknowledged its number or has lapsed. A session has lapsed when its receiver
// is certain not to serve reads from the session's data (link.Handler.OnLapse). After a failed send, only a
// lapse ends the wait for that session.
//
// Checkpoints are coarse on purpose (L4). They wait for all peers, including those that received nothing for
// a given slot, and for the targets of layout changes from their first resync on. A paused node therefore
// delays acknowledgements once, by the link's Timeout plus Margin, and does not delay frames.
//
// An owner that could not be fenced at an adoption may serve the previous ingest node's data until its lease
// expires. No frame of this node is acknowledged until that owner has confirmed closing those replicas, or
// Config.Linger has passed. In a handover the same applies to fenced owners (transfer.Hold).
//
// # Layout changes
//
// This node's part of a layout change is complete when the replicas of all its slots are open at the targets,
// and the targets have acknowledged everything sent up to then. Slots that await adoption count as incomplete.
// Config.Report is then called repeatedly until the job stops waiting for this node (M3). The check starts
// over when this node's assignments change.
//
// # Locking
//
// A slot's mutex guards its replica states and is held while its frames, fences and final resync messages are
// sent. All receivers therefore see them in the same order, and no frame falls between a dump and its buffer.
// The routing table is immutable and replaced atomically. Run scans for missing replicas in one goroutine and
// dispatches resyncs to Config.Workers others. Fanout documents the lock order.
//
// # Trade-offs
//
//   - A resync buffers frames instead of pausing the stream. Config.HoldBytes bounds the buffer, and the target
//     sees the same sequence either way.
//   - Two targets that lack the same replica cause two dumps.
//   - A resync has one source. Partitions that need another source are left for the next resync.
//
// # Cost of a frame
//
// A frame costs one map lookup, one uncontended lock and a few atomic additions, and no allocation. Each peer
// adds its session's packing lock, one packed encoding (which the link copies to reused memory), one copy into
// the session's packing window, and one Send. That window is 4 MiB divided by the number of peers known when
// the session began.
package send
