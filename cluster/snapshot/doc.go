// Package snapshot saves a node's replicas to disk, so that a cluster keeps its index when all of its nodes
// restart (rule T7).
//
// For each slot, the file holds a cursor and the replicas that were intact at this node, that is, complete up
// to their applied position. Each replica is saved at a frame boundary, with that position. The file thus
// contains what the node could have offered to a failover at that moment, and it is used for nothing else.
// Loaded replicas are out of sync and invisible to queries. Only a failover puts them in sync, after the engine
// has proved that its incarnation continues (rules T2, T3). An old file therefore causes a longer replay or the
// loss of its content, but never a wrong response.
//
// Save writes the dumps that receive.Owner.Save produces. At startup, Load rebuilds them in the index, and
// Loaded.Keep then passes those that are still valid to the owner. The package has no locks or goroutines.
// Calls for one directory must not overlap.
//
// # Scope
//
// The package repairs nothing. Load rejects the whole file if a single bit is damaged, if it belongs to another
// node or cluster, or if it has another format version. It renames such a file to `copies.bad`, and the node
// is resynced from other nodes. The package does not read the Raft log: the caller of Loaded.Keep decides which
// incarnations have ended.
//
// # File format
//
// Numbers are little-endian, and widths are in bits. Every part is padded to 8 bytes, so that dumps can be
// decoded in place.
//
//	file     head, record ..., foot, end of file
//
//	head     "KVCSNAP\n"
//	         version (32) | size of the fields in bytes (32)
//	         fields:  Raft index at which the snapshot was taken
//	                  time in ns since 1970
//	                  partitions (32) | length of the cluster ID (16) | length of the server ID (16)
//	                  cluster ID, server ID, zero padding
//	         checksum
//
//	record   1 (32) | number of replicas (32)
//	         size of the dump in bytes
//	         group (32) | slot (32)
//	         incarnation
//	         cursor: incarnation (0 = none), epoch, sequence, digest
//	         dump (wire.Encoder): partition, applied position, runs and extents of each replica
//	         checksum
//
//	foot     2 (32) | 0 (32)
//	         number of records
//	         number of replicas
//	         size of all records in bytes
//	         checksum
//
// A checksum is the XXH3-64 of the preceding bytes of its part. Its seed is the part's offset in the file, so
// it also detects moved and repeated parts. A file without a foot is truncated.
//
// # Writing
//
// One slot at a time is dumped into memory, up to MaxSlotBytes, and then written. Only the snapshot itself
// waits for the disk. The file is written as `copies.tmp`, synced in steps, and then renamed. The previous snapshot
// therefore stays complete until the new one is, and two exist only during a write.
//
// # Size
//
// A held block takes 8 bytes for its engine hash, and 8 for its local hash, which is stored once for all runs
// that share it. An extent adds 16 bytes, a run 32, and a replica 32 even if it is empty. BenchmarkSnapshot
// reports the bytes per block and the seconds per million blocks.
package snapshot
