// Package disktest is an in-memory fake of a node's data directory (package disk), for simulations. A Disk
// outlives processes, and Disk.Open returns a handle for one process. The package blocks only on channels and
// timers, so it works in a testing/synctest bubble.
//
// A write takes the handle's write lock, waits for the sync delay, and then changes the content under Disk.mu.
// Reads take only Disk.mu.
//
// # Durability
//
// A write becomes durable when its call returns, and not earlier. SetSyncDelay sets how long a call takes. If
// Kill interrupts it, the write is kept or lost at random, but always as a whole, like a bbolt transaction.
// The writes of one process are serialized. A Raft snapshot exists once its sink is closed. For other files
// (Files), only synced data is visible, even while the process runs.
//
// SetLying makes the disk acknowledge writes too early, so that Kill reverts everything since the last Sync.
// Raft is not safe on such a disk. It exists to show that durability tests can fail.
//
// # A killed process
//
// Kill invalidates the process's handle immediately, and its reads and writes fail with ErrKilled. There are
// two exceptions: writing the term succeeds without effect, and log entries stay readable. Raft panics if
// either fails, which would end the whole simulation instead of one process. Callers must therefore disconnect
// the process from the network before Kill, and stop its Raft instance afterwards.
package disktest
