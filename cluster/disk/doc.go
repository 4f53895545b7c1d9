// Package disk manages a node's data directory: its identity, its Raft log and snapshots, and the disk space
// that they need.
//
//	dir/lock            locked with flock while a process uses the directory; contains its PID
//	dir/identity.json   server ID, name and cluster ID; replaced atomically
//	dir/raft.db         Raft log, term and vote (raft-boltdb)
//	dir/snapshots/      the two latest Raft snapshots, each with a checksum of its metadata (snapshots.go)
//	dir/ballast         filler that is released when the disk is full
//	dir/peers.json      the last known gossip addresses; only a hint
//	dir/addresses.json  this node's last listen addresses (cluster/node)
//	dir/copies.snap     the index snapshot, which only cluster/snapshot reads and writes
//	dir/copies.order    the order in which its blocks were used (cluster/internal/recency); optional
//
// The package itself stores no blocks or index data, and does not interpret the cluster's state. It never
// repairs damage, because a server that forgets a vote or an acknowledged entry breaks Raft's safety for the
// whole cluster. It refuses a damaged directory with the file's name and the remedy, which is always to move
// the directory away and join again.
//
// # Path of a request
//
// Open locks the directory and reads the identity. Stores verifies the log and snapshots, and returns the
// stores that Raft uses. Run polls the free space.
//
//	log entry    Raft -> cache -> guard (reserve, format migration, checksum) -> raft-boltdb
//	term, vote   Raft -> guard (checksum, ballast) -> raft-boltdb
//	snapshot     Raft -> snapshotGuard (reserve, format migration, checksum) -> raft.FileSnapshotStore
//
// # Locking
//
// One mutex guards the identity, the saved peers, and opening and closing the stores. It is held while those
// files are written. Raft's writes take it only for the one-time format migration. The ballast and the entry
// cache each have their own lock, under which no other lock of this package is taken.
//
// # Invariants
//
//   - Only one process uses a directory at a time. The kernel releases the lock however that process ends.
//   - A directory's server ID never changes. Its name and cluster ID are set once; only ReplaceClusterID
//     overrides that. Both are forgotten if the directory is reopened without any Raft state, so a refused
//     join leaves nothing behind.
//   - Opening the stores reads and verifies all data once. bbolt maps its file, so this is done in a way that
//     turns a truncated file into an error instead of a bus error.
//   - Every entry has a checksum in its extensions, because bbolt does not verify its data pages. A corrupted
//     entry causes an error and is never read as a different entry.
//   - The term and the vote have checksums too, and no entry has a later term than the stored one.
//   - Once raft.db has existed, it must exist at every later start. bbolt would silently replace a missing or
//     empty file, so identity.json records that there was one.
//   - The snapshot and the log are contiguous: the log begins no later than directly after the newest
//     readable snapshot.
//
// # A full disk
//
// Raft returns a failed append as an error, but panics if it cannot write its term. Appends and snapshots are
// therefore refused while the free space is below the reserve. If a write of the term or vote still finds no
// space, it releases a slice of the ballast and retries. Long before that, LowSpace tells the node to transfer
// leadership. The ballast is restored when space is available again.
//
//	free space
//	  |  normal operation
//	  +-- Config.LowAbove (default 320 MiB): LowSpace becomes false again
//	  +-- Config.LowBelow (default 256 MiB): LowSpace becomes true
//	  +-- twice Config.Reserve: CheckSpace refuses the writes of index snapshots
//	  +-- Config.Reserve (default 32 MiB): appends are refused, and the node stays out of elections
//	  |  the ballast (default 16 MiB) is released for a term or a vote
package disk
