// Package wire defines the wire formats of replication: link payloads, RPC requests and responses, and
// dumps. It also builds the frames that restore a replica from a dump (Rebuild).
//
// A replica is one node's data for one incarnation of one slot in one partition. ARCHITECTURE.md defines the
// other terms. An open replica is in sync, and a closed one is not.
//
// # Scope
//
// Package send encodes messages and sends them over a link, and package receive decodes and applies them. Those
// packages decide which replicas are in sync, which node may write, and when messages are sent. The index validates
// a frame's operations when the frame is written.
//
// This package has no I/O, clock or locks. An Encoder, Packer or Decoder belongs to one goroutine at a time.
//
// # Messages
//
// Each link payload is one message. Numbers are little-endian, and a word has 8 bytes.
//
//	head      kind: u8 | flags: u8 | 0: u16 | count: u32
//	slot      group: u32 | slot ID: u32 | incarnation: u64
//
//	1 Frame   head | frame, in the layout of indexer.Frame
//	2 Resync  head | frame                                    flags: 1 = first, 2 = last
//	3 Open    head | slot | epoch | partitions: count x u32, padded with 0 to a whole word
//	4 Close   head | slot | epoch | partitions
//	5 Fence   head | slot | token | partitions
//	6 Cursor  head | slot | epoch | sequence | digest
//	7 Carry   head | slot | epoch | count x { partition | epoch | sequence }
//	8, 9      kind: u8 | a Frame, compressed against the session's earlier frames (packed.go)
//
// A frame begins at byte 8, so a payload that is aligned to 8 bytes is decoded in place.
//
//   - Frame holds all operations of one engine batch for one replica. It is normally sent packed, with about
//     10 bytes of overhead besides its hashes. Blocks that the session has sent before are replaced by
//     references into a window that both ends maintain.
//   - Resync is one part of a resync. The first part begins with a clear of all tiers. After the last part, the
//     replica is complete up to the sequence in that part's header.
//   - Open puts the replicas of a new incarnation in sync. They are empty, and therefore complete.
//   - Close announces that the sender will send no more frames for these replicas.
//   - Fence requests a dump of the replicas that includes exactly the frames before it. The sender fetches the
//     dump with MethodDump and the same token. Tokens never repeat, even after the sender restarts.
//   - Carry makes the sender the writer of replicas that are still at the applied positions that MethodAdopt
//     returned. They continue without a resync (rule T2).
//   - Cursor states that the preceding frames contain all batches up to the sequence.
package wire
